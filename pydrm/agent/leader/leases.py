"""
`LeaseWatch`: ends leases that were not renewed. Sans I/O; the voters' half of the rule in `lease`.
"""

from __future__ import annotations

import math

import attrs

from pydrm.core.commands.nodes import Expire
from pydrm.core.state.changes import Change, LeaseEnded, NodeChanged
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State

_EXPIRE_AGAIN_S = 0.5


@attrs.define
class _Watched:
    incarnation: int
    count: int
    ttl_s: float
    applied_at: float
    proposed_at: float = float("-inf")


class LeaseWatch:
    """
    Attributes:
        next_at: When the first lease is over if it is not renewed, or earlier: a renewal does not move it. So a tick
            before this time needs to look at no lease.
    """

    def __init__(self) -> None:
        self.next_at = math.inf
        self._watched: dict[str, _Watched] = {}

    def note(self, change: Change, now: float) -> None:
        """Note a change that was applied at *now*. When the log is replayed, that is the time of the replay."""
        match change:
            case NodeChanged(node=node):
                self._note_node(node, now)
            case LeaseEnded(node=node):
                self._watched.pop(node.name, None)

    def restored(self, state: State, now: float) -> None:
        """Go on with *state*, read from a snapshot at *now*. A lease that was renewed meanwhile counts from *now*."""
        before, self._watched = self._watched, {}
        self.next_at = -math.inf
        for node in state.nodes.values():
            if not node.lives:
                continue
            if node.name in before:
                self._watched[node.name] = before[node.name]
            self._note_node(node, now)

    def due(self, now: float, leads_since: float | None) -> list[Expire]:
        """
        Return an Expire for each lease that is over; none unless this node leads.

        A new leader waits a little first, so that living nodes can renew with it.
        """
        if leads_since is None or now <= self.next_at:
            return []
        due = []
        self.next_at = math.inf
        for name, watched in self._watched.items():
            rested = now - leads_since >= watched.ttl_s / 5 + 0.1
            over = now - watched.applied_at > watched.ttl_s
            if rested and over and now - watched.proposed_at >= _EXPIRE_AGAIN_S:
                watched.proposed_at = now
                due.append(Expire(name, watched.incarnation, watched.count))
            self.next_at = min(self.next_at, watched.applied_at + watched.ttl_s)
        return due

    def _note_node(self, node: Node, now: float) -> None:
        watched = self._watched.get(node.name)
        if watched is None or (watched.incarnation, watched.count) != (node.incarnation, node.count):
            watched = self._watched[node.name] = _Watched(node.incarnation, node.count, node.ttl_ms / 1000, now)
            self.next_at = min(self.next_at, watched.applied_at + watched.ttl_s)
