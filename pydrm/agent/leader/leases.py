"""Expires leases that weren't renewed. Sans I/O; this is the voters' side of the protocol in `lease`."""

import math

import attrs

from pydrm.core.commands.nodes import Expire
from pydrm.core.state.changes import Change, LeaseEnded, NodeChanged
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State

_EXPIRE_RETRY_S = 0.5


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
        next_at: A lower bound on the next lease expiry, which renewals don't update. Earlier ticks can skip checking
            the leases.
    """

    def __init__(self) -> None:
        self.next_at = math.inf
        self._watched: dict[str, _Watched] = {}

    def record(self, change: Change, now: float) -> None:
        """Process a change applied at *now*. During log replay, *now* is the time of the replay."""
        match change:
            case NodeChanged(node=node):
                self._record_node(node, now)
            case LeaseEnded(node=node):
                self._watched.pop(node.name, None)

    def restored(self, state: State, now: float) -> None:
        """Load *state*, restored from a snapshot at *now*. Leases renewed in the meantime count from *now*."""
        before, self._watched = self._watched, {}
        self.next_at = -math.inf
        for node in state.nodes.values():
            if not node.is_alive:
                continue
            if node.name in before:
                self._watched[node.name] = before[node.name]
            self._record_node(node, now)

    def due(self, now: float, leads_since: float | None) -> list[Expire]:
        """
        Return an Expire for each expired lease, if this node is the leader.

        A new leader waits briefly first, to give live nodes a chance to renew.
        """
        if leads_since is None or now <= self.next_at:
            return []
        due = []
        self.next_at = math.inf
        for name, watched in self._watched.items():
            rested = now - leads_since >= watched.ttl_s / 5 + 0.1
            over = now - watched.applied_at > watched.ttl_s
            if rested and over and now - watched.proposed_at >= _EXPIRE_RETRY_S:
                watched.proposed_at = now
                due.append(Expire(name, watched.incarnation, watched.count))
            self.next_at = min(self.next_at, watched.applied_at + watched.ttl_s)
        return due

    def _record_node(self, node: Node, now: float) -> None:
        watched = self._watched.get(node.name)
        if watched is None or (watched.incarnation, watched.count) != (node.incarnation, node.count):
            watched = self._watched[node.name] = _Watched(node.incarnation, node.count, node.ttl_ms / 1000, now)
            self.next_at = min(self.next_at, watched.applied_at + watched.ttl_s)
