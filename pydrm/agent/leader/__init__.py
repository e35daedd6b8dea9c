"""Cluster-wide tasks of the leader. They run on the engine's thread."""
