"""The processes of `python -m benchmarks.websocket`: `server`, and `client`, which is bare `websockets` or a node."""
