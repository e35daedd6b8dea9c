"""
Evening out: which resources move so that the load is even, and which have to leave a node that cannot hold them.

    Rule 1.  A move of weight w from load a to load b makes the load more even if w < a - b. So unit weights end at most
             one apart. If capacities differ, the loads count in proportion: see `loads`.
    Rule 2.  The load is even if no single move makes it more even. So it is compared only among nodes that can hold a
             resource, and a node that can hold nothing costs nothing.
    Rule 3.  A resource that is being released counts as if it had been placed already. So no more moves are begun than
             are needed, however many are under way.

`placement.balance` says when.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice

from pydrm.core.decide.budgets import takes_turns
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.handoff import Trigger
from pydrm.core.decide.placement.candidates import Candidates, accepts
from pydrm.core.decide.placement.loads import Loads, difference, distribute
from pydrm.core.decide.placement.rebalance_delay import unsteady
from pydrm.core.state.changes import Cause
from pydrm.core.state.indexes.assignments import Lot, is_movable
from pydrm.core.state.records.assignments import Assignment, Holder, Phase
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.state import State

# After so many resources for which the receiver has no room, nothing more is moved in a step.
_FULL_MAX = 20


def is_even(state: State) -> bool:
    """
    Whether no resource is being moved or has to be.

    That is so after nearly every command. WAITING assignments are not looked at.
    """
    if state.index.moving:
        return False
    if state.cordons and any(one.drains and state.index.load.get(name) for name, one in state.cordons.items()):
        return False
    loads: dict[str, int] = {}
    apart = unsteady(state)
    for name, node in state.nodes.items():
        if node.state is NodeState.DRAINING:
            return False
        if accepts(node) and name not in apart:
            loads[name] = state.index.load.get(name, 0)
    uneven = bool(loads) and max(loads.values()) - min(loads.values()) >= 2
    if not state.traits and not state.index.companions.counts:
        return not uneven
    if state.traits and next(_misplaced(state), None) is not None:
        return False
    if not (uneven or state.traits.capacities_differ or state.index.companions.counts):
        return True
    candidates = Candidates(state).steady()
    if next(_crowded(state, candidates), None) is not None:
        return False
    return not (uneven or candidates.capacities) or not _improves(state, candidates)


def _improves(state: State, candidates: Candidates) -> bool:
    """Whether some move makes the load more even. Looks at lots, not at resources."""
    places = {name: candidates.place_of(name, load) for name, load in loads_of(state, candidates).items()}
    for giver in candidates.nodes:
        gaps = {name: difference(places[giver], place) for name, place in places.items()}
        lighter: dict[int, list[str]] = {}  # for each weight the nodes to which it could go, by the loads alone
        for weight, needs in state.index.movable.get(giver, ()):
            if weight not in lighter:
                lighter[weight] = [name for name, (most, unit) in gaps.items() if weight * unit < most]
            if any(candidates.may_go(needs, giver, name) for name in lighter[weight]):
                return True
    return False


def _crowded(state: State, candidates: Candidates) -> Iterator[tuple[Lot, str, str]]:
    """Yield lots of resources that are to be apart and are not, with their node and the one to which one should go."""
    if not candidates.spreads or len(candidates.nodes) < 2:
        return
    crowded = dict.fromkeys(state.index.companions.crowded(candidates.places))
    if not crowded:
        return
    # Those that only their node can hold stay crowded for good. So they are left out before anything is counted.
    lots: defaultdict[str, list[tuple[str, Lot]]] = defaultdict(list)
    for giver in candidates.nodes:
        for lot in state.index.movable.get(giver, ()):
            if lot[1].apart in crowded:
                unfit = candidates.unfit(lot[1])
                if any(name != giver and name not in unfit for name in candidates.nodes):
                    lots[lot[1].apart].append((giver, lot))
    loads = Loads(loads_of(state, candidates), candidates.capacities)
    for apart, held_by in sorted(lots.items()):
        near = {name: candidates.companions(apart, name) for name in candidates.nodes}
        held_by.sort(key=lambda one: (-near[one[0]], one))
        for giver, lot in held_by:
            barred = [name for name in near if near[name] > near[giver] - 2 or name in candidates.unfit(lot[1])]
            receiver = loads.least("", barred, lot[0])
            if receiver is not None:
                yield lot, giver, receiver


def _spread_out(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    """Begin to move resources that are to be apart and are not; of those with the same name one at a time."""
    begun: set[str] = set()
    for lot, giver, receiver in _crowded(state, candidates):
        if lot[1].apart in begun or len(begun) >= limit:
            continue
        newest = filter(is_movable, held(state, draft, state.index.settled[giver][lot].newest_first()))
        few = islice(newest, _FULL_MAX)
        assignment = next((one for one in few if candidates.room(one.group, receiver) > 0), None)
        if assignment is not None:
            begun.add(lot[1].apart)
            begin_move(state, draft, assignment, candidates, receiver, Cause.BALANCED)


def _misplaced(state: State) -> Iterator[tuple[str, Lot]]:
    """Yield each node that has resources whose needs it lacks, with their lot."""
    settled = ((name, lot) for name, lots in state.index.settled.items() for lot in lots)

    def is_misplaced(place: tuple[str, Lot]) -> bool:
        name, (_, needs) = place
        return name in state.traits.lacking(needs)

    for name, lot in state.index.misplaced.passing(settled, is_misplaced, state.traits.revision):
        if accepts(state.nodes[name]):
            yield name, lot


def correct(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    """Have nodes release the resources whose needs they lack."""
    if not state.traits:
        return
    loads = Loads(loads_of(state, candidates), candidates.capacities)
    for name, lot in sorted(_misplaced(state)):
        leaving = held(state, draft, state.index.settled[name][lot].newest_first())
        for assignment, receiver in takers(candidates, loads, leaving):
            if len(draft.changes) >= limit:
                return
            begin_move(state, draft, assignment, candidates, receiver, Cause.UNFIT)


def even_out(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    """Begin to move resources whose move makes the load more even, and those that are to be apart."""
    # Nodes that stop may hand over in the same step.
    before = len(draft.changes)
    _spread_out(state, draft, candidates, limit)
    if len(draft.changes) > before:
        return
    # A giver counts with the resources that it has, not with those that may arrive. Otherwise a resource that it gives
    # would come back, because `place` looks at the present load, and would go again, for as long as the arrival takes.
    settled = loads_of(state, candidates)
    loads = _expected_loads(state, candidates)
    if candidates.capacities is None and max(settled.values()) - min(loads.values()) < 2:
        return
    sources = {name: _Movable(state, draft, name, candidates) for name in candidates.nodes}
    for _ in range(limit):
        found = _next_move(settled, loads, sources, candidates)
        if found is None:
            return
        giver, receiver, assignment = found
        begin_move(state, draft, assignment, candidates, receiver, Cause.BALANCED)
        settled[giver] -= assignment.weight
        loads[giver] -= assignment.weight
        loads[receiver] += assignment.weight
        if candidates.spreads and (apart := state.needs(assignment.resource).apart):
            candidates.note_move(apart, giver, receiver)


def _next_move(
    settled: dict[str, int], loads: dict[str, int], sources: dict[str, _Movable], candidates: Candidates
) -> tuple[str, str, Assignment] | None:
    """The giver, the receiver and the resource of the next move; None if none makes the load more even."""
    givers = sorted(settled, key=lambda name: (-candidates.relative(name, settled[name]), name))
    receivers = sorted(loads, key=lambda name: (candidates.relative(name, loads[name]), name))
    # If all are equal, a move that does not help the least loaded node helps no other one either.
    for receiver in receivers if candidates.differ or candidates.capacities else receivers[:1]:
        to = candidates.place_of(receiver, loads[receiver])
        for giver in givers:
            most, unit = difference(candidates.place_of(giver, settled[giver]), to)
            if most <= 0:
                break
            # A node of greater capacity may come later, and give what this one cannot.
            assignment = sources[giver].best(most, unit, receiver) if most > unit else None
            if assignment is not None:
                return giver, receiver, assignment
    return None


def _expected_loads(state: State, candidates: Candidates) -> dict[str, int]:
    """The load of each node once every resource that is being moved has arrived (rule 3)."""
    arriving: Counter[tuple[int, tuple[str, ...]]] = Counter()
    for (weight, needs), count in state.index.moving.items():
        arriving[weight, candidates.unfit(needs)] += count
    for name, node in state.nodes.items():
        if node.state is NodeState.DRAINING:
            for (weight, needs), settled in state.index.settled.get(name, {}).items():
                arriving[weight, candidates.unfit(needs)] += len(settled)
    loads = loads_of(state, candidates)
    for (weight, unfit), count in sorted(arriving.items(), reverse=True):
        able = {name: load for name, load in loads.items() if name not in unfit}
        if able:
            distribute(able, weight, count, candidates.capacities)
            loads.update(able)
    return loads


def takers(
    candidates: Candidates, loads: Loads, leaving: Iterable[Assignment]
) -> Iterator[tuple[Assignment, str | None]]:
    """Yield each assignment that leaves its node, and the node that takes it as things stand; None if none may."""
    for assignment in leaving:
        receiver = candidates.next_after_drain(loads, assignment) if candidates.nodes else None
        yield assignment, receiver
        if receiver is not None:
            loads.add(receiver, assignment.weight)


def may_leave(candidates: Candidates, assignment: Assignment, receiver: str | None) -> bool:
    """Whether a drained node hands it over: *receiver*, which `takers` has named, is no worse place."""
    has_room = receiver is not None and candidates.room(assignment.group, receiver) >= 0
    return has_room and receiver not in candidates.cordoned


def loads_of(state: State, candidates: Candidates) -> dict[str, int]:
    return {name: state.index.load.get(name, 0) for name in candidates.nodes}


def begin_move(
    state: State, draft: Draft, assignment: Assignment, candidates: Candidates, receiver: str | None, cause: Cause
) -> None:
    """Have the holder release *assignment*; with `overlap` and the like, *receiver* gets ready to take it first."""
    target = None
    record = state.records[assignment.resource]
    prepares = record.definition.overlap or takes_turns(state, record.definition.group)
    # So that it counts at its next node at once: a node must get no more than it has room for, or some would come back.
    prepares = prepares or assignment.group in state.per_node
    if prepares and receiver is not None and receiver not in candidates.barred(assignment):
        target = Holder(receiver, candidates.nodes[receiver].incarnation, draft.number(), record.revision)
    draft.happen(assignment.key, Trigger.MOVED, cause, target=target)


def held(state: State, draft: Draft, resources: Iterable[str]) -> Iterator[Assignment]:
    """Yield the assignments of those *resources* that a holder has and *draft* has not touched."""
    for resource in resources:
        assignment = state.assignments[resource, 0]
        if assignment.phase is Phase.HELD and not draft.touched(assignment.key):
            yield assignment


class _Movable:
    """The resources that one node could give away; of equals first those that have been there the shortest."""

    def __init__(self, state: State, draft: Draft, node: str, candidates: Candidates) -> None:
        # A resource that was taken by force from some node, or given up by it, stays here: moved for the sake of the
        # load, it could only come back. A line without any other resources is left out, because looking through them
        # after each command would be most of its cost.
        self._lines = [
            _Line(
                lot,
                filter(is_movable, held(state, draft, queue.newest_first())),
                partial(_may_go, state, candidates, node) if is_pool else None,
            )
            for lot, queue, is_pool in state.index.movable_lines(node)
        ]
        self._full = 0
        self._candidates = candidates

    def best(self, most: int, unit: int, receiver: str) -> Assignment | None:
        """
        The resource to move to *receiver*, if the loads are *most* / *unit* apart; None if no move helps.

        It has the largest weight up to half of the difference, else the least weight above that.
        """
        light = [line for line in self._lines if line.lot[0] * unit < most]
        able = [line for line in light if receiver not in self._candidates.unfit(line.lot[1])]
        while self._full <= _FULL_MAX:
            first = [(line, one) for line in able if (one := line.first(receiver)) is not None]
            if not first:
                return None
            halves = [line.lot[0] for line, _ in first if 2 * line.lot[0] * unit <= most]
            weight = max(halves) if halves else min(line.lot[0] for line, _ in first)
            line, assignment = max((each for each in first if each[0].lot[0] == weight), key=_token)
            if self._candidates.room(assignment.group, receiver) > 0:
                line.take(receiver)
                return assignment
            # It may go to another node. Only some are looked at, because each command may come here.
            line.pass_over(receiver)
            self._full += 1
        return None


class _Line:
    """
    Resources of one node that are alike, or are so but for what they are to be apart from. The newest is the first.

    Each is looked at once for each receiver. Its companions may have moved by then, which the next command finds.

    Args:
        lot: Without `apart`.
        may_go: Whether a resource may go to a receiver; None if all may.
    """

    def __init__(
        self, lot: Lot, resources: Iterator[Assignment], may_go: Callable[[Assignment, str], bool] | None
    ) -> None:
        self.lot = lot
        self._more = resources
        self._may_go = may_go
        self._seen: list[Assignment | None] = []  # None: it is taken
        self._at: defaultdict[str, int] = defaultdict(int)

    def first(self, receiver: str) -> Assignment | None:
        """The first resource that may go to *receiver*."""
        while True:
            at = self._at[receiver]
            if at == len(self._seen):
                found = next(self._more, None)
                if found is None:
                    return None
                self._seen.append(found)
            one = self._seen[at]
            if one is not None and (self._may_go is None or self._may_go(one, receiver)):
                return one
            self._at[receiver] += 1

    def take(self, receiver: str) -> None:
        """Take the first resource for *receiver* out."""
        self._seen[self._at[receiver]] = None

    def pass_over(self, receiver: str) -> None:
        """Do not return the first resource for *receiver* again."""
        self._at[receiver] += 1


def _may_go(state: State, candidates: Candidates, giver: str, assignment: Assignment, receiver: str) -> bool:
    return candidates.may_go(state.needs(assignment.resource), giver, receiver)


def _token(found: tuple[_Line, Assignment]) -> int:
    holder = found[1].holder
    assert holder is not None
    return holder.token
