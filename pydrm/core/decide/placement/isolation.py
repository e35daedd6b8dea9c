"""
Isolation: a resource that may end the processes of its holders takes as little with it as can be.

A handler may take all the memory, or crash the interpreter. Then it takes down one node after the other, and each time
what else that node held has no holder until its lease is over.

    Rule 1.  When a node ends without handing over, the few resources are noted that it had just been given.
    Rule 2.  A noted resource whose next holder ends right after it was given it, too, is suspected. It goes to the node
             with the least load, and that one gets nothing else that another node can hold. If more than three have
             been at the same nodes, the newest of them is suspected.
    Rule 3.  The node may be at fault instead. So the resource goes to another node once the first one is passed over.
    Rule 4.  If nodes ended three times, and not always the same one, the resource is feared. It may go to a node that
             is passed over. But it waits while the end of its holder would cost the voters their majority: for 15 s at
             most, then for twice as long each time, up to ten minutes.
    Rule 5.  All of this is forgotten when a holder has lived for long enough.

A healthy resource is suspected now and then, and loses nothing by it. If it is feared, it may lose these 15 s.
"""

from __future__ import annotations

from pydrm.core.state.history import Happened
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.records.rebalancing import Suspect
from pydrm.core.state.state import State

# A node that lived for longer than this after it was given a resource did not end of that one.
_RIGHT_AFTER_MS = 5000

_TIMES_MIN = 2
_FEARED_TIMES_MIN = 3
_SUSPECTED_MAX = 3
_WAITS_MS = 15_000
_WAITS_MS_MAX = 600_000
_NEW_MAX = 20
_ROWS_READ_MAX = 2000
_OPENED_MS = 500
_GIVEN = (Happened.ADDED, Happened.ASSIGNED)


def suspects_after(state: State, node: Node) -> tuple[Suspect, ...]:
    """Return the suspects when *node* has ended without handing over. *state* is as it was before (rule 1)."""
    now_ms = state.wall_ms
    suspects = {one.resource: one for one in still_noted(state)}
    for resource in {*suspects, *_newly_given(state, node)}:
        if _holder_of(state, resource) != (node.name, node.incarnation) or not _may_have_opened(state, resource):
            continue
        before = suspects.get(resource, Suspect(resource, 0, 0, ()))
        suspects[resource] = Suspect(resource, before.times + 1, now_ms, tuple(sorted({*before.nodes, node.name})))
    return tuple(sorted(suspects.values(), key=lambda one: one.resource))


def still_noted(state: State) -> tuple[Suspect, ...]:
    """Return the suspects that wait, or whose holder has not lived for long (rule 5)."""
    return tuple([one for one in state.evenness.suspects if _is_in_doubt(state, one.resource)])


def suspected(state: State) -> tuple[Suspect, ...]:
    """Return the resources that are suspected now (rule 2). Call it on any thread."""
    noted = [one for one in state.evenness.suspects if one.times >= _TIMES_MIN and _is_in_doubt(state, one.resource)]
    # Those that were elsewhere at the last ends are cleared. Two that end their nodes do it in turns.
    most = max([one.times for one in noted], default=0)
    found = tuple([one for one in noted if 3 * one.times >= 2 * most])
    if len(found) <= _SUSPECTED_MAX:
        return found
    # They have only been at the same nodes. It began with what was added or changed last.
    return (max(found, key=lambda one: _revision(state, one.resource)),)


def isolated(state: State) -> tuple[str, ...]:
    """Return the nodes that hold a suspected resource, by name. Call it on any thread."""
    holders = [_holder_of(state, one.resource) for one in suspected(state)]
    return tuple(sorted({holder[0] for holder in holders if holder is not None}))


def is_feared(suspect: Suspect) -> bool:
    """Whether the resource is at fault rather than its holders (rule 4)."""
    return suspect.times >= _FEARED_TIMES_MIN and len(suspect.nodes) > 1


def kept_from(state: State, suspect: Suspect) -> tuple[str, ...]:
    """
    Return the nodes that a feared resource waits for rather than ending them. Call it on any thread.

    These are the living voters, if the end of one more would leave no majority. With one or two voters that is always
    so, and it does not wait.
    """
    if state.settings is None or not is_feared(suspect):
        return ()
    waits_ms = min(_WAITS_MS * 2 ** min(suspect.times - _FEARED_TIMES_MIN, 10), _WAITS_MS_MAX)
    if abs(state.wall_ms - suspect.at_ms) >= waits_ms:
        return ()
    voters = [voter.name for voter in state.settings.voters]
    majority = len(voters) // 2 + 1
    living = [name for name in voters if name in state.nodes and state.nodes[name].lives]
    return tuple(living) if len(voters) > majority >= len(living) else ()


def _newly_given(state: State, node: Node) -> set[str]:
    """Return the resources that *node* was given right before it ended; none if they were many."""
    newest = state.history.next_number - 1
    found: set[str] = set()
    for number in range(newest, max(newest - _ROWS_READ_MAX, 0), -1):
        row = state.history.rows.get(number)  # None: a resource keeps only its newest ones
        if row is None or row.node != node.name or row.happened not in _GIVEN:
            continue
        if _is_recent(state, node.name, row.at_ms):
            found.add(row.resource)
            if len(found) > _NEW_MAX:
                return set()
    return found


def _may_have_opened(state: State, resource: str) -> bool:
    """Whether its holder has had *resource* for a moment. After a power cut, nodes are given some that are down."""
    given_ms = _given_ms(state, resource)
    return given_ms is not None and abs(state.wall_ms - given_ms) >= _OPENED_MS


def _is_in_doubt(state: State, resource: str) -> bool:
    """Whether *resource* waits for a holder, or its holder has not lived with it for long."""
    assignment = state.assignments.get((resource, 0))
    if assignment is None or assignment.phase in (Phase.PARKED, Phase.REMOVING):
        return False
    given_ms = _given_ms(state, resource)
    if given_ms is None or assignment.holder is None:
        return True
    return _is_recent(state, assignment.holder.node, given_ms)


def _given_ms(state: State, resource: str) -> int | None:
    """Return when *resource* was given to its holder; None if it has none, or if this request has given it."""
    assignment = state.assignments.get((resource, 0))
    holder = assignment.holder if assignment is not None else None
    if holder is None:
        return None
    given = next((row for row in reversed(state.history.of(resource)) if row.happened in _GIVEN), None)
    return given.at_ms if given is not None and given.token == holder.token else None


def _is_recent(state: State, node: str, given_ms: int) -> bool:
    """
    Whether *node* may have ended of what it was given at *given_ms*.

    The cluster learns of its end when the lease is over; without a majority later than that. Then the time counts that
    the node told last. Both differences are taken as they are, because clocks may be set back.
    """
    ttl_ms = state.settings.lease_ttl_ms if state.settings is not None else 0
    if abs(state.wall_ms - given_ms) < _RIGHT_AFTER_MS + ttl_ms:
        return True
    return abs(state.clocks.get(node, state.wall_ms) - given_ms) < _RIGHT_AFTER_MS


def _revision(state: State, resource: str) -> int:
    record = state.records.get(resource)
    return record.revision if record is not None else 0


def _holder_of(state: State, resource: str) -> tuple[str, int] | None:
    assignment = state.assignments.get((resource, 0))
    holder = assignment.holder if assignment is not None else None
    return (holder.node, holder.incarnation) if holder is not None else None
