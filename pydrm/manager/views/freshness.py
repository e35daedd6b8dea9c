"""
Decides whether a query may use this node's copy of the state. An outdated copy would deny resources that exist.

    Rule 1.  A node answers queries once it has joined.
    Rule 2.  It stops when it has not heard from a leader for a lease and a few seconds. The lease itself isn't the
             test, because a blocked event loop loses it while the copy stays current.
    Rule 3.  Rule 2 spares code under a hold, which is about to be stopped and must be able to clean up; a sole voter,
             which misses no change; and a stopped node, whose app may still read the last state.
    Rule 4.  A request that accepts stale state gets any copy, so that operators can look at a cluster without quorum.
"""

from pydrm.agent.handles.app_code.run import CURRENT_HOLD
from pydrm.manager.dispatch import CutOff, NotLoaded
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.system.admin_requests import ACCEPTS_STALE

# How long a slow election or start may take before the node counts as cut off.
GRACE_S = 5.0


def require_current_state(node: RunningNode | None, *, now: float) -> None:
    """Raise NotLoaded, or CutOff if that will last, unless a query may read the state of *node*. Thread-safe."""
    if node is None:
        raise NotLoaded("this manager is not running; start it first, or retry the call if it is starting")
    if ACCEPTS_STALE.get() and node.engine.state.settings is not None:
        return
    if not node.has_joined:
        raise _not_joined(node, now)
    silent_s = now - node.lease.up_to_date_at
    if silent_s < node.lease.length_s + GRACE_S:
        return
    if node.is_in_parent:
        raise CutOff("this process was forked from the node's process, and its state is outdated; use pydrm.Client")
    if CURRENT_HOLD.get() is not None or not node.is_running or node.engine.status().voters == (node.name,):
        return
    raise CutOff(f"this node has had no quorum for {silent_s:.0f} s, so its state may be outdated: {node.waits_for}")


def _not_joined(node: RunningNode, now: float) -> NotLoaded:
    if not node.is_running:
        return NotLoaded("this node has stopped before it had joined")
    problem = f"this node is starting, and has not joined; retry, or await `start` first: {node.waits_for}"
    return NotLoaded(problem) if now - node.started_at < GRACE_S else CutOff(problem)
