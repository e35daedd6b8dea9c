"""Adapters for the two WebSocket libraries, websockets and picows."""
