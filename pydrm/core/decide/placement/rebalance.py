"""
Selects the resources to move, to balance the load or because their node is no longer eligible.

    Rule 1.  Moving weight w from load a to load b improves the balance if w < a - b. So with unit weights, loads end up
             differing by at most one. If capacities differ, loads are relative to them: see `loads`.
    Rule 2.  The load is balanced if no single move improves it. So only nodes that are eligible for a resource are
             compared, and a node that is eligible for none costs nothing.
    Rule 3.  A resource that is being released counts as already placed. So no unnecessary moves are started, however
             many are in progress.
    Rule 4.  Each move improves the balance, so rebalancing ends, unless moves change the load. Moving a source can do
             that, because the next node's release may list other resources. So a source is never moved.
    Rule 5.  A handler can add and remove resources too. So a resource does not return to a node that rebalancing has
             taken it from twice, until it has moved for another reason.
    Rule 6.  It doesn't matter where a resource that was given up is being tried. A move must improve the balance of the
             other resources, and also the balance with each such resource on the node that first gave it up. An outage
             doesn't change the latter, but a join does.
    Rule 7.  Among resources of equal weight, a move takes the kind whose spread it improves most. Otherwise a new node
             would get only the kind that was added last. An uneven kind never causes a move.
    Rule 8.  A resource stays while its holder reports waiting messages, because a move would lose them. It still counts
             as load, so others move in its place.

`placement.balance` decides when this runs.

Rule 5 and the exemption of sources apply since protocol 4, rule 6 since protocol 6, rule 7 since protocol 9, and
rule 8 since protocol 10.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice

from pydrm.core.decide.budgets import may_wait_to_connect
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.handoff import Trigger
from pydrm.core.decide.placement.candidates import Candidates, accepts
from pydrm.core.decide.placement.loads import KindShares, Loads, difference, distribute
from pydrm.core.decide.placement.rebalance_delay import flapping
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened
from pydrm.core.state.indexes.assignments import ResourceClass, is_movable
from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.definitions import SOURCE_PREFIX
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.state.state import State

# A step stops after this many resources for which the receiver has no room.
_FULL_MAX = 20


def is_balanced(state: State) -> bool:
    """
    Return whether no resource is moving or needs to move.

    This is true after almost every command. WAITING assignments are ignored.
    """
    if state.index.moving:
        return False
    if state.cordons and any(one.drains and state.index.load.get(name) for name, one in state.cordons.items()):
        return False
    loads: dict[str, int] = {}
    apart = flapping(state)
    for name, node in state.nodes.items():
        if node.state is NodeState.DRAINING:
            return False
        if accepts(node) and name not in apart:
            loads[name] = state.index.load.get(name, 0)
    unbalanced = bool(loads) and max(loads.values()) - min(loads.values()) >= 2
    if not state.capabilities and not state.index.anti_affinity_peers.counts:
        return not unbalanced
    if state.capabilities and next(_misplaced(state), None) is not None:
        return False
    if not (unbalanced or state.capabilities.capacities_differ or state.index.anti_affinity_peers.counts):
        return True
    candidates = Candidates(state).without_flapping()
    if next(_crowded(state, candidates), None) is not None:
        return False
    return not (unbalanced or candidates.capacities) or not _improves(state, candidates)


def is_exempt(state: State, needs: Requirements) -> bool:
    """Return whether rebalancing leaves resources with these requirements where they are (rule 4)."""
    return needs.kind.startswith(SOURCE_PREFIX) and protocol_active(state.settings, Since.SOURCES_STAY)


def has_given_up(state: State) -> bool:
    """Return whether rule 6 applies."""
    return bool(state.index.given_up_by) and protocol_active(state.settings, Since.STEADY_BALANCE)


def former_holders(state: State, resource: str) -> list[str]:
    """Return the nodes to which rebalancing does not move *resource* again, according to its history (rule 5)."""
    donors: list[str] = []
    for row in state.history.of(resource) if protocol_active(state.settings, Since.NO_REBALANCING_BACK) else ():
        if row.happened is Happened.MOVES and row.cause is Cause.BALANCED:
            donors.append(row.node)
        elif row.happened in (Happened.MOVES, Happened.ADDED) or row.cause is Cause.EXPIRED:
            donors.clear()
    return [node for node in dict.fromkeys(donors) if donors.count(node) > 1]


def _improves(state: State, candidates: Candidates) -> bool:
    """Return whether any move improves the balance. This inspects resource classes, not individual resources."""
    places = {name: candidates.place_of(name, load) for name, load in loads_of(state, candidates).items()}
    for donor in candidates.nodes:
        gaps = {name: difference(places[donor], place) for name, place in places.items()}
        lighter: dict[int, list[str]] = {}  # for each weight the nodes to which it could go, by the loads alone
        for weight, needs in state.index.movable.get(donor, ()):
            if is_exempt(state, needs):
                continue
            if weight not in lighter:
                lighter[weight] = [name for name, (most, unit) in gaps.items() if weight * unit < most]
            if any(candidates.may_move_to(needs, donor, name) for name in lighter[weight]):
                return True
    return False


def _crowded(state: State, candidates: Candidates) -> Iterator[tuple[ResourceClass, str, str]]:
    """
    Yield each resource class that violates anti-affinity, with its node and the node to move one of its resources to.
    """
    if not candidates.spreads or len(candidates.nodes) < 2:
        return
    crowded = dict.fromkeys(state.index.anti_affinity_peers.crowded(candidates.places))
    if not crowded:
        return
    # Resources that only their current node can hold can never be spread out, so skip them before counting.
    classes: defaultdict[str, list[tuple[str, ResourceClass]]] = defaultdict(list)
    for donor in candidates.nodes:
        for resource_class in state.index.movable.get(donor, ()):
            if resource_class[1].apart in crowded and not is_exempt(state, resource_class[1]):
                ineligible = candidates.ineligible(resource_class[1])
                if any(name != donor and name not in ineligible for name in candidates.nodes):
                    classes[resource_class[1].apart].append((donor, resource_class))
    loads = candidates.track(loads_of(state, candidates))
    for apart, held_by in sorted(classes.items()):
        near = {name: candidates.anti_affinity_peers(apart, name) for name in candidates.nodes}
        held_by.sort(key=lambda one: (-near[one[0]], one))
        for donor, resource_class in held_by:
            excluded = [
                name
                for name in near
                if near[name] > near[donor] - 2 or name in candidates.ineligible(resource_class[1])
            ]
            receiver = loads.least("", excluded, resource_class[0], resource_class[1].kind)
            if receiver is not None:
                yield resource_class, donor, receiver


def _enforce_anti_affinity(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    """Start moving resources that violate anti-affinity, one per group at a time."""
    begun: set[str] = set()
    for resource_class, donor, receiver in _crowded(state, candidates):
        if resource_class[1].apart in begun or len(begun) >= limit:
            continue
        newest = filter(is_movable, held(state, draft, state.index.settled[donor][resource_class].newest_first()))
        few = islice(newest, _FULL_MAX)
        assignment = next((one for one in few if candidates.room(one.group, receiver) > 0), None)
        if assignment is not None:
            begun.add(resource_class[1].apart)
            begin_move(state, draft, assignment, candidates, receiver, Cause.BALANCED)


def _misplaced(state: State) -> Iterator[tuple[str, ResourceClass]]:
    """Yield (node, resource class) for resources whose requirements their node does not meet."""
    settled = ((name, resource_class) for name, classes in state.index.settled.items() for resource_class in classes)

    def is_misplaced(place: tuple[str, ResourceClass]) -> bool:
        name, (_, needs) = place
        return name in state.capabilities.lacking(needs)

    for name, resource_class in state.index.misplaced.passing(settled, is_misplaced, state.capabilities.revision):
        if accepts(state.nodes[name]):
            yield name, resource_class


def evict_misplaced(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    """Start moving resources off the nodes that do not meet their requirements."""
    if not state.capabilities:
        return
    loads = candidates.track(loads_of(state, candidates))
    for name, resource_class in sorted(_misplaced(state)):
        leaving = held(state, draft, state.index.settled[name][resource_class].newest_first())
        for assignment, receiver in next_holders(candidates, loads, leaving):
            if len(draft.changes) >= limit:
                return
            begin_move(state, draft, assignment, candidates, receiver, Cause.INELIGIBLE)


def begin_rebalancing(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    """Start the moves that restore anti-affinity or improve the balance."""
    # Nodes that stop may hand over in the same step.
    before = len(draft.changes)
    _enforce_anti_affinity(state, draft, candidates, limit)
    if len(draft.changes) > before:
        return
    # A source node's load excludes incoming resources. Otherwise a resource that it gives away would come back,
    # because `place` uses the current load, and would keep bouncing until the incoming ones have arrived.
    settled = loads_of(state, candidates)
    loads = _expected_loads(state, candidates)
    absent: dict[str, int] = {}
    if has_given_up(state):
        settled = {name: load - state.index.given_up_at.get(name, 0) for name, load in settled.items()}
        # Every move that begins now has a target. Earlier ones follow the actual loads, and may end on any node.
        unplaced = _unplaced_weight(state)
        loads = {name: load + unplaced for name, load in settled.items()}
        absent = {
            name: state.index.given_up_by.get((name, node.incarnation), 0) for name, node in candidates.nodes.items()
        }
    if candidates.capacities is None and max(settled.values()) - min(loads.values()) < 2:
        return
    shares = _kind_shares(state, candidates)
    sources = {name: _Movable(state, draft, name, candidates, shares) for name in candidates.nodes}
    for _ in range(limit):
        found = _next_move(settled, loads, absent, sources, candidates)
        if found is None:
            return
        donor, receiver, assignment = found
        begin_move(state, draft, assignment, candidates, receiver, Cause.BALANCED)
        settled[donor] -= assignment.weight
        loads[donor] -= assignment.weight
        loads[receiver] += assignment.weight
        needs = state.needs(assignment.resource)
        shares.move(needs.kind, donor, receiver)
        if candidates.spreads and needs.apart:
            candidates.record_move(needs.apart, donor, receiver)


def _kind_shares(state: State, candidates: Candidates) -> KindShares:
    moving: Counter[str] = Counter()
    for (_, needs), count in state.index.moving.items():
        moving[needs.kind] += count
    return KindShares(candidates.kind_counts() or {}, moving)


def _next_move(
    settled: dict[str, int],
    loads: dict[str, int],
    absent: dict[str, int],
    sources: dict[str, _Movable],
    candidates: Candidates,
) -> tuple[str, str, Assignment] | None:
    """
    Return the source node, destination node and resource of the next move; None if no move helps.

    Args:
        absent: Under rule 6, the load that each node has given up.
    """
    donors = sorted(settled, key=lambda name: (-candidates.relative(name, settled[name]), name))
    receivers = sorted(loads, key=lambda name: (candidates.relative(name, loads[name]), name))
    # If all are equal, a move that does not help the least loaded node helps no other one either.
    for receiver in receivers if candidates.differ or candidates.capacities or absent else receivers[:1]:
        to = candidates.place_of(receiver, loads[receiver])
        for donor in donors:
            most, unit = difference(candidates.place_of(donor, settled[donor]), to)
            if most <= 0:
                break
            if absent:
                before = candidates.place_of(donor, settled[donor] + absent[donor])
                most = min(
                    most, difference(before, candidates.place_of(receiver, loads[receiver] + absent[receiver]))[0]
                )
            # A node of greater capacity may come later, and give what this one cannot.
            assignment = sources[donor].best(most, unit, receiver) if most > unit else None
            if assignment is not None:
                return donor, receiver, assignment
    return None


def _unplaced_weight(state: State) -> int:
    """Return the weight of the resources that leave their nodes without a target, unless they were given up."""
    moving = sum(weight * count for (weight, _), count in state.index.moving.items())
    stopping = (name for name, node in state.nodes.items() if node.state is NodeState.DRAINING)
    return moving - state.index.given_up_at.get("", 0) + sum(state.index.load.get(name, 0) for name in stopping)


def _expected_loads(state: State, candidates: Candidates) -> dict[str, int]:
    """Return the load of each node after all moves in progress have finished (rule 3)."""
    arriving: Counter[tuple[int, tuple[str, ...]]] = Counter()
    for (weight, needs), count in state.index.moving.items():
        arriving[weight, candidates.ineligible(needs)] += count
    for name, node in state.nodes.items():
        if node.state is NodeState.DRAINING:
            for (weight, needs), settled in state.index.settled.get(name, {}).items():
                arriving[weight, candidates.ineligible(needs)] += len(settled)
    loads = loads_of(state, candidates)
    for (weight, ineligible), count in sorted(arriving.items(), reverse=True):
        eligible = {name: load for name, load in loads.items() if name not in ineligible}
        if eligible:
            distribute(eligible, weight, count, candidates.capacities)
            loads.update(eligible)
    return loads


def next_holders(
    candidates: Candidates, loads: Loads, leaving: Iterable[Assignment]
) -> Iterator[tuple[Assignment, str | None]]:
    """Yield each leaving assignment with its expected next holder, or with None if no node is eligible."""
    for assignment in leaving:
        receiver = candidates.next_after_drain(loads, assignment) if candidates.nodes else None
        yield assignment, receiver
        if receiver is not None:
            loads.add(receiver, assignment.weight, candidates.kind_of(assignment))


def may_leave(candidates: Candidates, assignment: Assignment, receiver: str | None) -> bool:
    """Return whether a drained node should hand over to *receiver*, which must be uncordoned and have room."""
    has_capacity = receiver is not None and candidates.room(assignment.group, receiver) >= 0
    return has_capacity and receiver not in candidates.cordoned


def loads_of(state: State, candidates: Candidates) -> dict[str, int]:
    return {name: state.index.load.get(name, 0) for name in candidates.nodes}


def begin_move(
    state: State, draft: Draft, assignment: Assignment, candidates: Candidates, receiver: str | None, cause: Cause
) -> None:
    """Tell the holder to release *assignment*. With `overlap` or a budget, *receiver* prepares to take over first."""
    target = None
    record = state.records[assignment.resource]
    # A resource that isn't open gains nothing by staying, and its cooldown could delay a drain for hours.
    is_open = assignment.holder is not None and assignment.holder.condition is Condition.OPEN
    may_stay = is_open or not protocol_active(state.settings, Since.MOVE_UNOPENED_AT_ONCE)
    prepares = record.definition.overlap or (may_stay and may_wait_to_connect(state, record.definition.group))
    # Count it on its next node at once. Otherwise that node could exceed its limit, and resources would come back.
    prepares = prepares or assignment.group in state.per_node
    # Without a target it would go to the least loaded node, which may not be *receiver* under rules 5 and 6.
    if cause is Cause.BALANCED:
        prepares = prepares or has_given_up(state) or bool(former_holders(state, assignment.resource))
    if prepares and receiver is not None and receiver not in candidates.excluded(assignment):
        target = Holder(receiver, candidates.nodes[receiver].incarnation, draft.number(), record.revision)
    # For the other causes, `next_holders` has reserved the connection.
    if cause is Cause.BALANCED and receiver is not None and protocol_active(state.settings, Since.REBALANCING_RESERVES):
        candidates.reserve_capacity(assignment.group, receiver)
    draft.apply_trigger(assignment.key, Trigger.MOVED, cause, target=target)


def held(state: State, draft: Draft, resources: Iterable[str]) -> Iterator[Assignment]:
    """Yield the assignments of *resources* that are HELD and unchanged in *draft*."""
    for resource in resources:
        assignment = state.assignments[resource, 0]
        if assignment.phase is Phase.HELD and not draft.touched(assignment.key):
            yield assignment


class _Movable:
    """The resources that can be moved off one node. Ties go by kind (rule 7), then to the most recently assigned."""

    def __init__(self, state: State, draft: Draft, node: str, candidates: Candidates, shares: KindShares) -> None:
        # A resource that some node gave up or lost by a forced release stays here, because rebalancing could only
        # bring it back. Lines that contain only such resources are skipped, because scanning them
        # after each command would be most of its cost.
        self._lines = [
            _Line(
                resource_class,
                filter(is_movable, held(state, draft, queue.newest_first())),
                partial(_may_move_to, state, candidates, node, is_pool=is_pool),
            )
            for resource_class, queue, is_pool in state.index.movable_lines(node)
            if not is_exempt(state, resource_class[1])
        ]
        self._full = 0
        self._node = node
        self._candidates = candidates
        self._shares = shares

    def best(self, most: int, unit: int, receiver: str) -> Assignment | None:
        """
        Return the resource to move to *receiver*, given a load difference of *most* / *unit*; None if no move helps.

        This is the heaviest one up to half of the difference, or else the lightest one above that.
        """
        light = [line for line in self._lines if line.resource_class[0] * unit < most]
        eligible = [line for line in light if receiver not in self._candidates.ineligible(line.resource_class[1])]
        while self._full <= _FULL_MAX:
            first = [(line, one) for line in eligible if (one := line.first(receiver)) is not None]
            if not first:
                return None
            halves = [line.resource_class[0] for line, _ in first if 2 * line.resource_class[0] * unit <= most]
            weight = max(halves) if halves else min(line.resource_class[0] for line, _ in first)
            equal = [each for each in first if each[0].resource_class[0] == weight]
            line, assignment = max(equal, key=partial(self._rank, receiver))
            if self._candidates.room(assignment.group, receiver) > 0:
                line.take(receiver)
                return assignment
            # It may go to another node. The scan is bounded, because it may run after every command.
            line.skip_first(receiver)
            self._full += 1
        return None

    def _rank(self, receiver: str, found: tuple[_Line, Assignment]) -> tuple[int, int]:
        line, assignment = found
        assert assignment.holder is not None
        return self._shares.gain(line.resource_class[1].kind, self._node, receiver), assignment.holder.token


class _Line:
    """
    A node's resources that are identical for placement, except for their anti-affinity group. Newest first.

    Each is examined once per receiver. If its anti-affinity peers move afterwards, the next command notices.

    Args:
        resource_class: Their resource class, without `apart`.
        may_move_to: Returns whether a resource may move to a receiver.
    """

    def __init__(
        self,
        resource_class: ResourceClass,
        resources: Iterator[Assignment],
        may_move_to: Callable[[Assignment, str], bool],
    ) -> None:
        self.resource_class = resource_class
        self._more = resources
        self._may_move_to = may_move_to
        self._seen: list[Assignment | None] = []  # None: it is taken
        self._at: defaultdict[str, int] = defaultdict(int)

    def first(self, receiver: str) -> Assignment | None:
        """Return the first resource that may move to *receiver*."""
        while True:
            at = self._at[receiver]
            if at == len(self._seen):
                found = next(self._more, None)
                if found is None:
                    return None
                self._seen.append(found)
            one = self._seen[at]
            if one is not None and self._may_move_to(one, receiver):
                return one
            self._at[receiver] += 1

    def take(self, receiver: str) -> None:
        """Remove the first resource for *receiver*."""
        self._seen[self._at[receiver]] = None

    def skip_first(self, receiver: str) -> None:
        """Skip the first resource for *receiver*."""
        self._at[receiver] += 1


def _may_move_to(
    state: State, candidates: Candidates, donor: str, assignment: Assignment, receiver: str, *, is_pool: bool
) -> bool:
    if is_pool and not candidates.may_move_to(state.needs(assignment.resource), donor, receiver):
        return False
    return receiver not in former_holders(state, assignment.resource)
