"""
What THIS node must hold now: it opens, closes, paces and fences.

    agent          brings the handles of this node in line with the state
    reconcile      decides what to do about one assignment
    turns          decides which handle is opened or closed next
    reopening      slows opening down after several lost leases in a row
    handoffs       limits how many resources are on their way to other nodes
    handle         runs the handler of one token, from the first try to open until nothing is left of it
    hold           a handler's view of one assignment; `message` is what a handler delivers under it
    hold_services  what a hold needs of the agent
    hold_hooks     calls the app when a hold begins and ends
    kind           the kinds of resources that this app has registered
    readable       the variables and files that definitions may have this node read
    relay          `drm.send`: passes data from any node to the holder; `send_line` keeps its order
    reconnects     `drm.reconnect`: has the holder open another connection
    orders         the requests of both to the holder, and its answers
    cluster        the agent's interface to the engine
    warden         keeps the lease, on the engine's thread; `lease` has the rules
    fence          every handle that has to be cut when the lease ends; `lease_end` cuts them
    budgets/       keeps to the limits that all nodes share towards third parties
    checkpoints/   how far handlers have got, on its way into the log
    events/        publishes events, and claims their deliveries to webhooks
    reports/       reports on the handles of this node, until the cluster has answered
    leader/        the duties of the leader for all nodes

The app's loop runs handlers and all that opens and closes them. The engine's thread runs `warden`, `lease`, `leader/`,
`budgets.shares` and `events.due`; it posts to the app's loop through a mailbox. `lease_end` has threads of its own, and
`fence` is safe from any thread.

A handler gets a `Hold` and knows nothing else of the cluster.
"""
