"""
The kind "websocket": a connection to a WebSocket server.
"""
