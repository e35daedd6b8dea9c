"""Parsers for the formats of resource lists."""
