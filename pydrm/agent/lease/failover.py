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
    """
    Remembers two things until this node's renewals are on time again.

    Resources still count after they have failed over, because the node would get them back if it joined. And one that
    found no other holder stays immovable: two slow nodes would otherwise keep giving up in favour of each other.
    """

    def __init__(self, node: str) -> None:
        self._node = node
        self._former: set[AssignmentKey] = set()
        self._stranded: set[AssignmentKey] = set()
        self._movable = Movable.NONE
        self._checked_at = -math.inf

    def record_loss(self, keys: Collection[AssignmentKey]) -> None:
        """Record the resources that this node had when it lost its lease."""
        self._former.update(keys)

    def clear(self) -> None:
        self._former.clear()
        self._stranded.clear()

    def movable(self, now: float, state: State, own: Collection[AssignmentKey]) -> Movable:
        """*own* are the resources that are assigned to this node now."""
        if now >= self._checked_at + _CACHE_S:
            self._checked_at, self._movable = now, self._check(state, own)
        return self._movable

    def _check(self, state: State, own: Collection[AssignmentKey]) -> Movable:
        self._former = {key for key in self._former if key in state.assignments}
        keys = sorted(own if self._node in state.cordons else self._former.union(own))
        assignments = [one for one in map(state.assignments.get, keys) if one is not None]
        candidates = Candidates(state)
        stranded = {one.key for one in assignments if one.key in self._stranded or not self._reserve(one, candidates)}
        if candidates.nodes and self._node not in candidates.nodes:
            self._stranded = stranded
        return Movable.NONE if len(stranded) == len(assignments) else Movable.SOME if stranded else Movable.ALL

    def _reserve(self, assignment: Assignment, candidates: Candidates) -> bool:
        """Find room for the resource on another node, and return whether there was any."""
        excluded, group = (self._node, *candidates.excluded(assignment)), assignment.group
        holder = assignment.holder.node if assignment.holder is not None else ""
        if holder in candidates.nodes and holder not in excluded and candidates.room(group, holder) >= 0:
            return True
        for name in candidates.nodes:
            if name not in excluded and candidates.room(group, name) > 0:
                candidates.reserve_capacity(group, name)
                return True
        return False
