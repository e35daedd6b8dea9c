"""Runs handlers, callbacks and hooks that are plain functions in threads."""
