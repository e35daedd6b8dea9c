"""Reads and validates the fields of a resource definition."""
