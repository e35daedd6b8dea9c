"""Judges whether the resources on this node work, and whether the node itself is the cause if they do not."""
