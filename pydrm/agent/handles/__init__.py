"""One held resource: its `Handle`, the `Hold` passed to its handler, and the retries. Start reading at `handle`."""
