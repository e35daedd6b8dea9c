"""
`MoveTracker`: which resources come to another node, from which one and why, as the applied changes tell. Sans I/O.

A move is complete only some changes after it has begun, and the last one no longer has its reason. So every node notes
the moves that are under way.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from pydrm.agent.move_log.move_log import MoveLog
from pydrm.core.commands.nodes import Expire, Join, Resign
from pydrm.core.commands.request import Command
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Holder, Phase
from pydrm.monitoring.instruments import Tally

_REASONS = {
    Cause.BALANCED: "balance",
    Cause.TRIAL: "balance",
    Cause.MOVED: "hand",
    Cause.STOPPED: "stop",
    Cause.DRAINED: "drain",
    Cause.FORCED: "force",
    Cause.GIVEN_UP: "failures",
    Cause.UPDATED: "new definition",
}

_DEATHS: dict[type[Command], str] = {Expire: "failover", Join: "restart", Resign: "stop"}


class _Origin(msgspec.Struct, frozen=True):
    node: str
    reason: str


class MoveTracker:
    """
    On the engine's thread; other threads may read.

    Args:
        story: Gets each move from or to this node.

    Attributes:
        taken: How many resources have come from another node to this one, by reason.
        joined: Whether this process has joined. What it applies before has happened to former ones.
    """

    def __init__(self, node: str, move_log: MoveLog) -> None:
        self._move_log = move_log
        self.taken = Tally()
        self.joined = False
        self._node = node
        self._under_way: dict[AssignmentKey, _Origin] = {}
        self._deaths: dict[str, str] = {}
        # Since when each resource waits for a holder; the oldest is the first.
        self._unheld: dict[AssignmentKey, float] = {}

    def unheld_s(self, now: float) -> float:
        """For how long the resource that has waited the longest has had no holder. From any thread."""
        return now - min(list(self._unheld.values()), default=now)

    def lease_ended(self, node: str, by: Command) -> None:
        """Note that the command *by* has ended a lease of *node*. Its resources lose their holder after this."""
        self._deaths[node] = _DEATHS.get(type(by), "failover")

    def note(self, assignment: Assignment, cause: Cause, now: float) -> None:
        """Note a changed assignment."""
        key = assignment.key
        match assignment.phase:
            case Phase.HELD:
                self._unheld.pop(key, None)
                origin = self._under_way.pop(key, None)
                if origin is not None and assignment.holder is not None:
                    self._arrived(assignment.resource, assignment.holder, origin)
            case Phase.WAITING:
                self._unheld.setdefault(key, now)
                if assignment.previous and cause is Cause.EXPIRED:
                    reason = self._deaths.get(assignment.previous, "failover")
                    self._under_way[key] = _Origin(assignment.previous, reason)
                elif assignment.previous and cause in _REASONS:
                    self._under_way[key] = _Origin(assignment.previous, _REASONS[cause])
            case Phase.PARKED:
                self.dropped(key)
            case _:
                if assignment.holder is not None and cause in _REASONS:
                    self._under_way[key] = _Origin(assignment.holder.node, _REASONS[cause])

    def dropped(self, key: AssignmentKey) -> None:
        """Note that a resource is to have no holder any more."""
        self._unheld.pop(key, None)
        self._under_way.pop(key, None)

    def restored(self, waiting: Iterable[AssignmentKey], now: float) -> None:
        """Go on with the state of a snapshot, in which *waiting* have no holder."""
        before = self._unheld
        self._under_way = {}
        self._unheld = {key: before.get(key, now) for key in waiting}

    def _arrived(self, resource: str, holder: Holder, origin: _Origin) -> None:
        if origin.node == holder.node or not self.joined:
            return
        if holder.node == self._node:
            self.taken.note(origin.reason)
            self._move_log.taken_over(resource, holder.token, origin.node, origin.reason)
        elif origin.node == self._node:
            self._move_log.handed_over(resource, holder.token, holder.node, origin.reason)
