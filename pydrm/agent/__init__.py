"""
Opens, closes, paces and fences the resources that are assigned to this node.

Handlers, and the code that opens and closes them, run on the application's event loop. The engine's thread runs
`supervisor` and what that calls, and posts to that loop through a mailbox.
docs/development/internals.md lists the modules.
`lease.watchdog` has its own threads, and `lease.fence` is thread-safe.

A handler's only interface to the cluster is its `Hold`.
"""
