"""One run of a node, from start to stop."""
