"""Read-only views that convert the replicated state into API results."""
