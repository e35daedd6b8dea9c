"""Decodes messages and calls the application's callbacks."""
