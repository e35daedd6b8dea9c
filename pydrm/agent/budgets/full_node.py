"""
Frees a resource that waits on a node at its `connections_per_node`, when every node with room has given it up.

Placement prefers a full node to one that has given the resource up, and a refused permit never moves it to the latter.
On the full node it makes no attempt, so it neither opens nor is given up, and an outage would close it permanently. Its
holder therefore lets the cluster forget the failures. The next refused permit then moves it.

A resource that keeps failing comes back. It is never quarantined, because that needs a failure on every node. So the
wait on the full node takes the place of a quarantine, and each node with room makes a single attempt after it.
Otherwise one failing customer would use several times as many of the group's `sessions_per_day`.

A `Move` would exempt the resource from rebalancing, and a `GiveUp` would count against this node's health.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator

import attrs

from pydrm.agent.budgets.wait_notice import Detailed
from pydrm.agent.local_node import LocalNode
from pydrm.core.commands.budgets import Take
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Phase
from pydrm.core.state.records.requirements import Requirements

# A resource waits one quarantine for each node that will try it, but no more than this many.
_QUARANTINES_MAX = 5

# A more recent failure gets the usual backoff.
_LASTING_S = 60.0

_CLEAN_UP_S = 60.0


def fails_beside_full_node(node: LocalNode, assignment: Assignment) -> bool:
    """Return whether the resource has been failing for a while, and another node is too full to try it."""
    state = node.cluster.state
    limit, failing = state.per_node.get(assignment.group), state.failing.get(assignment.resource)
    if limit is None or failing is None or node.clock.wall() - failing.since_ms / 1000 < _LASTING_S:
        return False
    others = (name for name in dict(state.nodes) if name != node.name)
    return any(state.index.permits_at.get((assignment.group, name), 0) >= limit for name in others)


@attrs.define
class _Wait:
    """
    Attributes:
        first_at: When this node first freed the resource, since it began to fail.
        token, ends_at: Its latest handle on this node, and when that is freed.
    """

    first_at: float
    token: int
    ends_at: float


class FullNode:
    """Runs on the application's event loop."""

    def __init__(self, node: LocalNode, status_of: Callable[[AssignmentKey, int], Detailed | None]) -> None:
        self._node = node
        self._status_of = status_of
        self._waits: dict[str, _Wait] = {}
        self._any_wait = asyncio.Event()

    async def run(self) -> None:
        """Forget the resources that have recovered or were removed, until cancelled."""
        while True:
            await self._any_wait.wait()
            await self._node.clock.sleep(_CLEAN_UP_S)
            failing = self._node.cluster.state.failing
            self._waits = {resource: wait for resource, wait in self._waits.items() if resource in failing}
            if not self._waits:
                self._any_wait.clear()

    def others_with_room(self, group: str) -> set[str]:
        candidates = Candidates(self._node.cluster.state)
        return {name for name in candidates.nodes if name != self._node.name and candidates.room(group, name) > 0}

    def movable(self, group: str, waiting: Iterable[Take]) -> set[int]:
        """Return the tokens of those in *waiting* that a refused permit would move to another node."""
        return {take.token for take, _, untried in self._destinations(group, waiting) if untried}

    def free(self, group: str, waiting: Iterable[Take]) -> None:
        """Free those of *waiting* that are stuck. Call this only if their third party works for other resources."""
        if Candidates(self._node.cluster.state).room(group, self._node.name) >= 0:
            return  # a resource that is leaving will return its permit
        for take, with_room, untried in self._destinations(group, waiting):
            status = self._status_of((take.resource, take.slot), take.token) if with_room and not untried else None
            # `reconnect` ends the wait, as it ends a quarantine.
            if status is not None and (self._has_waited(take, nodes=len(with_room)) or status.is_retry_requested):
                # This is repeated until it takes effect, because a newer status may replace the report.
                status.prove()

    def _destinations(self, group: str, waiting: Iterable[Take]) -> Iterator[tuple[Take, set[str], set[str]]]:
        """Yield each of *waiting* with its eligible nodes that have room, and those of them that haven't failed."""
        state = self._node.cluster.state
        # `State.needs` would fail if the engine's thread removed a resource meanwhile.
        needs: dict[str, Requirements] = {}
        candidates = Candidates(state, needs.__getitem__)
        with_room = self.others_with_room(group)
        for take in waiting:
            assignment, record = state.assignments.get((take.resource, take.slot)), state.records.get(take.resource)
            if assignment is not None and record is not None and assignment.phase is Phase.HELD:
                needs[take.resource] = state.requirements(record.definition)
                eligible = with_room.difference(candidates.excluded_or_cordoned(assignment))
                yield take, eligible, eligible.difference(candidates.excluded_or_tried(assignment))

    def _has_waited(self, take: Take, nodes: int) -> bool:
        """Return whether *nodes* other nodes may try the resource again. The wait starts at 0, and about doubles."""
        now = self._node.clock.now()
        wait = self._waits.setdefault(take.resource, _Wait(now, take.token, now))
        self._any_wait.set()
        if wait.token != take.token:
            longest_s = min(nodes, _QUARANTINES_MAX) * self._node.settings.quarantine_s
            wait.token, wait.ends_at = take.token, now + min(now - wait.first_at, longest_s)
        return now >= wait.ends_at
