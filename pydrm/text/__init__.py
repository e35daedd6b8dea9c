"""Parses and escapes text that people write or read."""
