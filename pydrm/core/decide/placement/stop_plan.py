"""
Predicts which resources a node would hand over if it stopped now, and to which nodes.

The prediction uses the real placement code. On an idle cluster it lists the same resources as a real stop, and the same
number for each node. Individual destinations may differ, because each is chosen when the resource is released.
"""

from typing import NamedTuple

from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.rebalance import loads_of, may_leave, next_holders
from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.state.state import State

_NAMED = 10


class StopPlan(NamedTuple):
    """
    A resource that a node would hand over.

    Attributes:
        recipient: The next holder, or None if no node is eligible.
        is_good: Whether that node is uncordoned and below its connection limit for the third party.
    """

    assignment: Assignment
    recipient: str | None
    is_good: bool


def departure(state: State, node: str) -> list[StopPlan]:
    """Return the resources that *node* would hand over if it stopped now. Thread-safe."""
    held = _held(state, node)
    # Another thread may remove resources concurrently; those are skipped.
    records = [(one.resource, state.records.get(one.resource)) for one in held]
    needs = {resource: state.requirements(record.definition) for resource, record in records if record is not None}
    candidates = Candidates(state, needs.__getitem__)
    candidates.nodes.pop(node, None)
    loads = candidates.track(loads_of(state, candidates))
    leaving = next_holders(candidates, loads, [one for one in held if one.resource in needs])
    return [StopPlan(one, recipient, may_leave(candidates, one, recipient)) for one, recipient in leaving]


def drain_continues(state: State, node: str) -> bool:
    """
    Return whether any resource of a drained node is moving or can still move.

    Thread-safe, and fast because it does not inspect individual resources.
    """
    record = state.nodes.get(node)
    if record is None:
        return False
    classes = dict(state.index.settled.get(node, {}))
    candidates = Candidates(state)
    is_moving = state.held_count(node, record.incarnation) > sum(map(len, classes.values()))
    cordon = state.cordons.get(node)
    drains = (
        cordon is not None and cordon.drains and node in candidates.nodes and not candidates.only_has_full_groups(node)
    )
    return is_moving or (drains and any(not candidates.only_cordoned_fit(needs) for _, needs in classes))


class Blockers:
    """Explains why no other node can hold a resource of *node*. Usable from any thread."""

    def __init__(self, state: State, node: str) -> None:
        self._state = state
        self._needs: dict[str, Requirements] = {}
        self._candidates = Candidates(state, self._needs.__getitem__)
        self._others = [name for name in self._candidates.nodes if name != node]
        self._known: dict[tuple[Requirements, tuple[str, ...]], str] = {}

    def to(self, assignment: Assignment) -> str:
        """Return a message with the reason why each other node cannot hold *assignment*."""
        if not self._others:
            return "no other node is running"
        record = self._state.records.get(assignment.resource)
        if record is None:
            return "it has just been removed"
        needs = self._needs[assignment.resource] = self._state.requirements(record.definition)
        alike = (needs, tuple([holder.node for holder in assignment.excluded]))
        if alike not in self._known:
            blocker_texts = (
                f"{name}: {self._candidates.move_blocker(assignment, name)}" for name in self._others[:_NAMED]
            )
            self._known[alike] = f"no other node may hold it ({'; '.join(blocker_texts)})"
        return self._known[alike]


def _held(state: State, node: str) -> list[Assignment]:
    """Return the assignments that *node* holds, in the order in which it has to hand them over."""
    ids = [id for queue in dict(state.index.settled.get(node, {})).values() for id in queue.copy()]
    there = [assignment for id in ids if (assignment := state.assignments.get((id, 0))) is not None]
    held = [(one.weight, -one.holder.token, one) for one in there if one.phase is Phase.HELD and one.holder is not None]
    return [assignment for _, _, assignment in sorted(held, key=lambda row: row[:2])]
