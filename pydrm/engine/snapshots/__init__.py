"""Takes snapshots and transfers them between nodes."""
