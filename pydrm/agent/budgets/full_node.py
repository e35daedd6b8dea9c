"""
Frees a resource that waits on a node at its `connections_per_node`, when every node with room has given it up.

Placement prefers a full node to one that has given the resource up, and a refused permit never moves it to the latter.
On the full node it makes no attempt, so it neither opens nor is given up, and an outage would close it for good. Its
holder therefore lets the cluster forget the failures. The next refused permit then moves it.

A `Move` would exempt the resource from rebalancing, and a `GiveUp` would count against this node's health.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pydrm.agent.budgets.wait_notice import Detailed
from pydrm.agent.local_node import LocalNode
from pydrm.core.commands.budgets import Take
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Phase

# A resource that still fails comes back. The time until it is freed again doubles between these.
_DELAY_FIRST_S = 60.0
_DELAY_MAX_S = 300.0


class FullNode:
    def __init__(self, node: LocalNode, status_of: Callable[[AssignmentKey, int], Detailed | None]) -> None:
        self._node = node
        self._status_of = status_of
        # By resource: when it may be freed again, the delay after that, and the token that was last freed.
        self._delays: dict[str, tuple[float, float, int]] = {}

    def free(self, refused: Iterable[Take]) -> None:
        """Free those of *refused* that are stuck. Call this only if their third party works for other resources."""
        state, now = self._node.cluster.state, self._node.clock.now()
        self._delays = {name: one for name, one in self._delays.items() if now < one[0] + 2 * _DELAY_MAX_S}
        candidates = Candidates(state)
        for take in refused:
            key = (take.resource, take.slot)
            assignment, status = state.assignments.get(key), self._status_of(key, take.token)
            if assignment is None or status is None or not self._is_stuck(candidates, assignment):
                continue
            due_at, delay_s, token = self._delays.get(take.resource, (now, _DELAY_FIRST_S, 0))
            if token == take.token:
                status.prove()  # a newer status may have replaced the first report
            elif now >= due_at:
                self._delays[take.resource] = now + delay_s, min(2 * delay_s, _DELAY_MAX_S), take.token
                status.prove()

    def _is_stuck(self, candidates: Candidates, assignment: Assignment) -> bool:
        if assignment.phase is not Phase.HELD or candidates.room(assignment.group, self._node.name) >= 0:
            return False
        eligible = candidates.nodes.keys() - candidates.excluded_or_cordoned(assignment)
        with_room = {name for name in eligible if candidates.room(assignment.group, name) > 0}
        return bool(with_room) and with_room.issubset(candidates.excluded_or_tried(assignment))
