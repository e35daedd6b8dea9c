"""Forwards `send` and `reconnect` to the node that holds the resource."""
