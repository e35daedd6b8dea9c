"""
Typed classes for resources of the built-in kinds, for autocompletion and type checking.

The field tables in the docs are generated from these classes, and a test compares each class with the `FieldTable` of
its handler. `Websocket("btc", url="wss://example.com")` equals `Resource("btc", kind="websocket",
url="wss://example.com")`, and both produce the same definition.
"""
