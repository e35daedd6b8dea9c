"""Parsing and escaping of human-readable text."""
