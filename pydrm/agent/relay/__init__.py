"""Forwards `send`, `reconnect` and `refresh` to the node that holds the resource."""
