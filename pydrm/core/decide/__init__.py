"""
Decisions: what each command changes, or why it is refused; and which node gets which resource.

    decision      `Decision`, the result
    draft         collects the changes of one decision; `ledger_draft` those of the ledger
    resources     add, remove and force the release of resources
    parking       pause and quarantine resources
    handles       what nodes report of their handles
    handoff       the table of how an assignment passes from holder to holder
    placement     gives resources to nodes and evens out the load
    candidates    which nodes may hold a resource
    loads         finds the least loaded node
    evening_out   which resources move so that the load is even
    evenness      when a node gets its share
    isolation     where a resource goes that may end its holders
    impairments   nodes that cannot open what other nodes can
    orphans       removes the resources of a source that is gone
    checkpoints   how far holders have got
    nodes         joining, leases, draining
    settings      forming the cluster, voters
    protocol      which commands nodes of different versions may use
    recovery      a new cluster after a majority was lost for good
    ledger        events and deliveries
    budgets       limits and holdbacks of groups of resources
"""
