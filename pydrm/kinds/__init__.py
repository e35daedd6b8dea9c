"""
Resources of the built-in kinds as classes: an editor completes their fields, and a type checker checks them.

A class is the one description of the fields of its kind. The table in the docs comes from it, and a test compares it
with the fields that the kind reads. `Websocket("btc", url="wss://example.com")` equals
`Resource("btc", kind="websocket", url="wss://example.com")`, and the cluster keeps the same definition for both.
"""
