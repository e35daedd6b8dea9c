"""One held resource: its handle, the `Hold` that its handler gets, and the plan to open or close it."""
