"""The immutable values that the replicated state stores."""
