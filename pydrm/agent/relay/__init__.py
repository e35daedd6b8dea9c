"""Forwards `send`, `reconnect`, `refresh` and `webhooks.test` to the node that holds the resource."""
