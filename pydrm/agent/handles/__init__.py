"""The lifecycle of one held resource: its handle, the `Hold` passed to its handler, and reconciliation."""
