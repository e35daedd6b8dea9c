"""One kind under one hold, on the real event loop and without Raft."""
