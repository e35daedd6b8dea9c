"""The parts of a `HoldContext` through which a kind reaches its lease, its status, its budget and its checkpoint."""
