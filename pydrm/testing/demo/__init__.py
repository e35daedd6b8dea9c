"""`pydrm demo`: its scenario and its output."""
