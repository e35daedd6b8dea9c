"""Decides which node holds which resource."""
