"""The "http_stream" kind: server-sent events and newline-delimited JSON."""
