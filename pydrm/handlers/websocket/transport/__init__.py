"""A websocket's connection: its handshake, frames, pings and flow control."""
