"""Replicates the progress of handlers: checkpoints and watermarks."""
