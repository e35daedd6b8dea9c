"""
How this node keeps to the budgets that all nodes share.
    holdbacks_only what a queue of handles sees of such a third party
    lanes          the requests that wait for such a third party
    slow_start     how those that waited for such a third party go on
    losses         spreads out the return of connections that were lost together
    neighbours     finds out whether anything else at a third party is open
    outages        has resources tried again when their third party works again
"""
