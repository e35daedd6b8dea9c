"""Lookup structures that are derived from the records and are not stored."""
