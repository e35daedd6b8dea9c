"""
Determines whether other nodes could take over from this one while it is slow. Sans I/O; runs on the engine's thread.

A slow node that keeps renewing can still make calls such as `publish`, and may have its resources open part of the
time. So it gives up its lease only for resources that have somewhere to go.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Collection

from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.state.records.assignments import Assignment, AssignmentKey
from pydrm.core.state.state import State

# The cost grows with the number of resources, which is too much for each tick of a node that is already late.
_CACHE_S = 1.0


class Movable(enum.Enum):
    """How many of a node's resources another node could hold."""

    NONE = enum.auto()
    SOME = enum.auto()
    ALL = enum.auto()


class Failover:
    """Resources still count after they have failed over, because a node that joined again would get them back."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._former: set[AssignmentKey] = set()
        self._movable = Movable.NONE
        self._checked_at = -math.inf

    def record_loss(self, keys: Collection[AssignmentKey]) -> None:
        """Remember the resources that this node had when it lost its lease."""
        self._former.update(keys)

    def clear(self) -> None:
        """Forget them, now that renewals are on time."""
        self._former.clear()

    def movable(self, now: float, state: State, own: Collection[AssignmentKey]) -> Movable:
        """*own* are the resources that are assigned to this node now."""
        if now >= self._checked_at + _CACHE_S:
            self._checked_at = now
            keys = own if self._node in state.cordons else self._former.union(own)
            candidates = Candidates(state)
            found = {self._fits_elsewhere(one, candidates) for one in map(state.assignments.get, keys) if one}
            self._movable = Movable.NONE if True not in found else Movable.SOME if False in found else Movable.ALL
        return self._movable

    def _fits_elsewhere(self, assignment: Assignment, candidates: Candidates) -> bool:
        excluded = {self._node, *candidates.excluded(assignment)}
        holders = [holder.node for holder in assignment.holders()]
        return any(
            name not in excluded and candidates.room(assignment.group, name) + (name in holders) > 0
            for name in candidates.nodes
        )
