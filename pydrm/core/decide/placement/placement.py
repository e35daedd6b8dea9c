"""
Placement: assigns waiting resources to nodes, and moves resources to balance the load.

    Rule 1.  An unassigned resource goes to the least loaded node. Ties go to its previous holder, then to the node
             with the fewest of its kind, then by name. Names alone make a round robin, which gives one of three nodes
             every websocket if each customer adds a websocket, a poll and a webhook.
    Rule 2.  An assigned resource stays, unless its node stops, is drained or becomes ineligible, or a move improves the
             balance: see `rebalance`.
    Rule 3.  A resource that no node can hold waits, at no CPU cost: see `candidates`.
    Rule 4.  One step changes a limited number of assignments; `Place` continues with the rest.
    Rule 5.  Nothing is placed or moved during a recovery: see `recovery`.
    Rule 6.  For a new resource, one that was given up counts on the node that first gave it up, as in `rebalance`.
             Otherwise rebalancing would soon move the new one.

The stages run after every command, each on the result of the previous one. `admit` runs as part of an add, so the first
change of a new resource already has the holder that the stages would have chosen.

Rule 6 applies since protocol 7. Before protocol 9, rule 1 ignores kinds.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, islice

from msgspec.structs import replace

from pydrm.core.commands.handles import Postpone
from pydrm.core.decide.decision import Decision, current
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.handoff import Trigger
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.loads import Loads
from pydrm.core.decide.placement.rebalance import (
    begin_move,
    begin_rebalancing,
    evict_misplaced,
    held,
    is_balanced,
    loads_of,
    may_leave,
    next_holders,
)
from pydrm.core.decide.placement.rebalance_delay import waits
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import Cause, Change
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Holder, Phase
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.responses import Done, Rejected
from pydrm.core.state.state import State

STEP_ASSIGNMENTS_MAX = 500

Stage = Callable[[State, int], list[Change]]


def admit(state: State, draft: Draft, new_resources: Sequence[Assignment]) -> None:
    """
    Create the WAITING assignments *new_resources*, in ticket order. Their records are already in *draft*.

    They are assigned here if `place`, run right after this command, would assign all of them and no earlier stage would
    change anything. They get the same tokens as from `place`. The resulting state is identical either way, so replicas
    of a version without this shortcut can apply the same log.
    """
    candidates = Candidates(state, draft.needs)
    left_behind = state.index.dead or state.ownership.gone or (state.index.waiting and candidates.placeable())
    others_first = draft.touches_assignments or left_behind or _recovers(state)
    if state.rebalance_state.suspects and protocol_active(state.settings, Since.PROTECT_IN_MEMORY_VOTERS):
        # `place` assigns a suspect first, even one that was removed and is now added again.
        recorded = {one.resource for one in state.rebalance_state.suspects}
        others_first = others_first or any(one.resource in recorded for one in new_resources)
    before = len(draft.changes)
    if candidates.nodes and not others_first and len(new_resources) <= STEP_ASSIGNMENTS_MAX:
        _place(state, draft, candidates, new_resources, STEP_ASSIGNMENTS_MAX, Cause.ADDED)
    if len(draft.changes) - before < len(new_resources):
        for new_resource in new_resources:
            if not draft.touched(new_resource.key):
                draft.change(new_resource, Cause.ADDED)


def sweep(state: State, limit: int) -> list[Change]:
    """
    Remove orphans, oldest first: the resources of sources that were removed.

    They are removed like any other resource, in batches. Each loses its owner first, so it is visited only once. A
    source that is added again under the same id in the meantime still owns the remaining resources.
    """
    if not state.ownership.gone or (state.settings is not None and state.settings.recovering):
        return []
    draft = Draft(state)
    left = limit
    for source in sorted(state.ownership.gone):
        for resource in list(islice(state.ownership.by_source[source].oldest_first(), left)):
            left -= 1
            _remove(draft, resource, source)
        if left <= 0:
            break
    return draft.changes


def _remove(draft: Draft, resource: str, source: str) -> None:
    record = draft.record(resource)
    assert record is not None
    definition = replace(record.definition, source="") if record.definition.source == source else record.definition
    draft.define(replace(record, definition=definition, following=None))
    draft.apply_trigger((resource, 0), Trigger.REMOVED, Cause.REMOVED)


def reclaim(state: State, limit: int) -> list[Change]:
    """Reclaim the assignments of dead incarnations, oldest token first."""
    if not state.index.dead or _recovers(state):
        return []
    draft = Draft(state)
    left = limit
    for incarnation in sorted(state.index.dead, key=lambda dead: dead[1]):
        assignments = list(islice(state.index.handles[incarnation].oldest_first(), left))
        for key in dict.fromkeys(assignment.key for assignment in assignments):
            draft.incarnation_died(key, incarnation, Cause.EXPIRED)
        left -= len(assignments)
        if left <= 0:
            break
    return draft.changes


def place(state: State, limit: int) -> list[Change]:
    """Choose holders for WAITING assignments, in FIFO order."""
    if not state.index.waiting or _recovers(state):
        return []
    candidates = Candidates(state)
    if not candidates.nodes:
        return []
    draft = Draft(state)
    _place(state, draft, candidates, _waiting_oldest_first(state, candidates), limit, Cause.PLACED)
    return draft.changes


def balance(state: State, limit: int) -> list[Change]:
    """Start moving resources off draining or ineligible nodes, then start the moves that improve the balance."""
    if is_balanced(state) or _recovers(state):
        return []
    candidates = Candidates(state)
    draft = Draft(state)
    _drain(state, draft, candidates, limit)
    evict_misplaced(state, draft, candidates, limit)
    # The load that leaves a drained node is counted only once the moves have been written.
    if waits(state) or (draft.changes and candidates.drained):
        return draft.changes
    candidates = candidates.without_flapping()
    unplaced = state.index.dead or place(state, 1)
    if len(candidates.nodes) > 1 and len(draft.changes) < limit and not unplaced:
        begin_rebalancing(state, draft, candidates, limit - len(draft.changes))
    return draft.changes


STAGES: tuple[Stage, ...] = (sweep, reclaim, place, balance)


def unfinished(state: State) -> bool:
    """Return whether a stage stopped at its limit with work left. If so, a node should propose `Place`."""
    return bool(state.event_store.cleanups) or any(stage(state, 1) for stage in STAGES)


def decide_postpone(state: State, command: Postpone) -> Decision:
    """
    Choose the next holders of moving resources now, as `place` would after their release. Since protocol 9.

    Each then stays open until its next holder is ready. One that no other node would get is left as it is.
    """
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    candidates = Candidates(state)
    if not candidates.nodes or _recovers(state):
        return Decision(Done())
    draft = Draft(state)
    loads = candidates.track(loads_of(state, candidates))
    for handle in command.handles:
        key = (handle.resource, handle.slot)
        own = draft.held_by((node.name, node.incarnation), key, handle.token)
        if own is None or draft.touched(key) or not may_postpone(state, key, handle.token):
            continue
        assignment, holder = own
        name = candidates.choose(loads, assignment, "")
        if name is None or name == node.name:
            continue
        loads.add(name, assignment.weight, candidates.kind_of(assignment))
        target = Holder(name, candidates.nodes[name].incarnation, draft.number(), holder.revision)
        draft.apply_trigger(key, Trigger.POSTPONED, Cause.POSTPONED, target=target)
    return Decision(Done(), tuple(draft.changes))


def may_postpone(state: State, key: AssignmentKey, token: int) -> bool:
    """Return whether *token* is being released only for a move, whose next holder is undecided. Thread-safe."""
    assignment = state.assignments.get(key)
    record = state.records.get(key[0])
    if assignment is None or record is None or assignment.holder is None or assignment.holder.token != token:
        return False
    is_unchanged = record.suspension is None and record.revision == assignment.holder.revision
    return is_unchanged and assignment.phase is Phase.RELEASING and assignment.target is None


def _recovers(state: State) -> bool:
    return state.settings is not None and state.settings.recovering


def _place(
    state: State, draft: Draft, candidates: Candidates, waiting: Iterable[Assignment], limit: int, cause: Cause
) -> None:
    nodes = candidates.nodes
    loads = candidates.track(loads_of(state, candidates))
    steady = _steady_loads(state, candidates)
    for assignment in waiting:
        # An assignment with no eligible node does not count towards the limit, so it cannot block the queue.
        if limit <= 0:
            break
        is_new = not assignment.previous and not assignment.failed
        name = candidates.choose(steady if steady and is_new else loads, assignment, assignment.previous)
        if name is None:
            continue
        record = draft.record(assignment.resource)
        assert record is not None
        loads.add(name, assignment.weight, record.definition.kind)
        if steady and not assignment.failed:
            steady.add(name, assignment.weight, record.definition.kind)
        limit -= 1
        holder = Holder(name, nodes[name].incarnation, draft.number(), record.revision)
        held = replace(assignment, phase=Phase.HELD, holder=holder, ticket=0, previous="")
        draft.change(held, cause)


def _steady_loads(state: State, candidates: Candidates) -> Loads | None:
    """Return the loads under rule 6, or None if it doesn't apply."""
    index = state.index
    if not index.given_up_by or not protocol_active(state.settings, Since.STEADY_PLACEMENT):
        return None
    loads = loads_of(state, candidates)
    for name, node in candidates.nodes.items():
        loads[name] += index.given_up_by.get((name, node.incarnation), 0) - index.given_up_at.get(name, 0)
    return candidates.track(loads)


def _drain(state: State, draft: Draft, candidates: Candidates, limit: int) -> None:
    if all(node.state is not NodeState.DRAINING for node in state.nodes.values()) and not candidates.drained:
        return
    loads = candidates.track(loads_of(state, candidates))
    for name, node in sorted(state.nodes.items()):
        stops = node.state is NodeState.DRAINING
        if not stops and (name not in candidates.drained or candidates.only_has_full_groups(name)):
            continue
        # Skip the resources that cannot leave, to avoid scanning them after each command.
        lines = [line for line in state.index.lines(name) if stops or not candidates.only_cordoned_fit(line[0][1])]
        leaving = held(state, draft, state.index.newest_first(lines))
        if not stops and candidates.full_groups:
            leaving = (one for one in leaving if one.group not in candidates.full_groups)
        for assignment, receiver in next_holders(candidates, loads, leaving):
            if not stops and not may_leave(candidates, assignment, receiver):
                continue
            begin_move(state, draft, assignment, candidates, receiver, Cause.STOPPED if stops else Cause.DRAINED)
            if len(draft.changes) >= limit:
                return


def _waiting_oldest_first(state: State, candidates: Candidates) -> Iterator[Assignment]:
    """
    Return the waiting assignments whose requirements some node meets, in FIFO order.

    Suspected resources come first, so that the others can avoid their nodes.
    """
    queues = [state.index.waiting[needs] for needs in candidates.placeable()]
    waiting = (
        queues[0].oldest_first() if len(queues) == 1 else merge(*[one.oldest_first() for one in queues], key=_ticket)
    )
    if not candidates.suspects:
        return waiting
    suspects = [state.assignments.get((resource, 0)) for resource in candidates.suspects]
    first = [one for one in suspects if one is not None and one.phase is Phase.WAITING]
    return chain(first, (one for one in waiting if one.resource not in candidates.suspects))


def _ticket(assignment: Assignment) -> int:
    return assignment.ticket
