"""Connections to third parties over guarded sockets, with proxies and TLS."""
