"""Decisions, the drafts that collect their changes, and the handoff table."""
