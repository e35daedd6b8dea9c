"""
`departure`: the resources that a node would hand over if it stopped now, and to which nodes.

It asks the code that decides about the real move. So on a quiet cluster both name the same resources, and as many for
each node. Which one goes to which node may differ, because that is decided when each is released.
"""

from __future__ import annotations

from typing import NamedTuple

from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.loads import Loads
from pydrm.core.decide.placement.rebalance import loads_of, may_leave, takers
from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.requirements import Requirements, requirements_of
from pydrm.core.state.state import State

_NAMED = 10


class StopPlan(NamedTuple):
    """
    A resource that a node would hand over.

    Attributes:
        taker: Its next holder; None if no node may hold it.
        is_good: Whether that node is not cordoned, and may have one more connection to its third party.
    """

    assignment: Assignment
    taker: str | None
    is_good: bool


def departure(state: State, node: str) -> list[StopPlan]:
    """Return the resources that *node* would hand over if it stopped now. Call it on any thread."""
    held = _held(state, node)
    # Those that another thread removes meanwhile have no needs any more.
    records = [(one.resource, state.records.get(one.resource)) for one in held]
    needs = {resource: requirements_of(record.definition) for resource, record in records if record is not None}
    candidates = Candidates(state, needs.__getitem__)
    candidates.nodes.pop(node, None)
    loads = Loads(loads_of(state, candidates), candidates.capacities)
    leaving = takers(candidates, loads, [one for one in held if one.resource in needs])
    return [StopPlan(one, taker, may_leave(candidates, one, taker)) for one, taker in leaving]


def goes_on(state: State, node: str) -> bool:
    """
    Whether anything that a drained node holds is on its way, or may be. Call it on any thread.

    It looks at no single resource, so it is quick.
    """
    record = state.nodes.get(node)
    if record is None:
        return False
    lots = dict(state.index.settled.get(node, {}))
    candidates = Candidates(state)
    is_moving = state.held_count(node, record.incarnation) > sum(map(len, lots.values()))
    cordon = state.cordons.get(node)
    drains = cordon is not None and cordon.drains and node in candidates.nodes and not candidates.is_left_for_room(node)
    return is_moving or (drains and any(not candidates.is_left_to_cordoned(needs) for _, needs in lots))


class Objections:
    """Tells why no other node may hold a resource of *node*. Call it on any thread."""

    def __init__(self, state: State, node: str) -> None:
        self._state = state
        self._needs: dict[str, Requirements] = {}
        self._candidates = Candidates(state, self._needs.__getitem__)
        self._others = [name for name in self._candidates.nodes if name != node]
        self._known: dict[tuple[Requirements, tuple[str, ...]], str] = {}

    def to(self, assignment: Assignment) -> str:
        """Return what each other node has against *assignment*, in words."""
        if not self._others:
            return "no other node runs"
        record = self._state.records.get(assignment.resource)
        if record is None:
            return "it has just been removed"
        needs = self._needs[assignment.resource] = requirements_of(record.definition)
        alike = (needs, tuple([holder.node for holder in assignment.excluded]))
        if alike not in self._known:
            whys = (f"{name}: {self._candidates.why_not(assignment, name)}" for name in self._others[:_NAMED])
            self._known[alike] = f"no other node may hold it ({'; '.join(whys)})"
        return self._known[alike]


def _held(state: State, node: str) -> list[Assignment]:
    """Return the assignments that *node* holds, in the order in which it has to hand them over."""
    ids = [id for queue in dict(state.index.settled.get(node, {})).values() for id in queue.copy()]
    there = [assignment for id in ids if (assignment := state.assignments.get((id, 0))) is not None]
    held = [(one.weight, -one.holder.token, one) for one in there if one.phase is Phase.HELD and one.holder is not None]
    return [assignment for _, _, assignment in sorted(held, key=lambda row: row[:2])]
