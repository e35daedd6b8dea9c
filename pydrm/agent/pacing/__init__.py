"""When this node opens and closes each resource, and how many at a time."""
