"""Command output: results, tables, progress bars and logs."""
