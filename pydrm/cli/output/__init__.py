"""What commands print: results, tables, progress and logs."""
