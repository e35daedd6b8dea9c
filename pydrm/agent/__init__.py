"""
What THIS node must hold now: it opens, closes, paces and fences.

The app's loop runs handlers and all that opens and closes them. The engine's thread runs `supervisor`, `lease`,
`leader/`,
`budgets.shares` and `events.due`; it posts to the app's loop through a mailbox. `lease_end` has threads of its own, and
`fence` is safe from any thread.

A handler gets a `Hold` and knows nothing else of the cluster.
"""
