"""What may a kind do? `context` is for pydrm's own kinds, and `hold` and `message` are for the application."""
