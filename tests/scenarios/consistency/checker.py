"""
Checks a history against what callers are promised. It imports nothing from pydrm, so it can't share a mistake with it.

    Rule 1.  The calls on each resource are linearizable: one order of them respects real time and `specification`.
    Rule 2.  A call with an unknown outcome takes effect at most once, and a rejected call never.
    Rule 3.  Each acknowledged event is stored once, and after every event that was acknowledged before it was
             published. All nodes have the same events.
    Rule 4.  A fencing token belongs to one resource in one process, and nobody acts under it after a newer one.

The search is that of Wing and Gong, with the cache of Lowe ("Testing for linearizability", 2017). Resources are
independent, so each is searched on its own.
"""

import math
from collections import defaultdict
from collections.abc import Iterator

from tests.scenarios.consistency.history import Act, Call, History, Outcome, Reading
from tests.scenarios.consistency.specification import steps

SEARCH_STATES_MAX = 400_000


class Undecided(Exception):
    """Raised when the search for an order is too large."""


def violations(history: History) -> list[str]:
    """Return a description of each broken rule. A resource that is too hard to decide counts as one."""
    publishes = [call for call in history.calls if call.name == "publish"]
    found = list(_resource_violations([call for call in history.calls if call.name != "publish"]))
    stores = list(dict.fromkeys(map(tuple, history.stored_events.values())))
    if len(stores) > 1:
        found.append("the nodes have different events")
    for stored in stores:
        found += _event_violations(publishes, stored)
    found += _token_violations(history.acts)
    return list(dict.fromkeys(found))


def _resource_violations(calls: list[Call]) -> Iterator[str]:
    by_resource = defaultdict(list)
    for call in sorted(calls, key=lambda call: call.began):
        by_resource[call.resource].append(call)
    for resource, its_calls in by_resource.items():
        try:
            if not _is_linearizable([call for call in its_calls if call.result is not Outcome.REJECTED]):
                yield "\n".join([f"{resource} is not linearizable", *map(str, its_calls)])
        except Undecided:
            yield f"{resource} has too many concurrent calls to decide"


def _is_linearizable(calls: list[Call]) -> bool:
    """Search for an order of *calls*, which are sorted by their start. Sets of calls are bit masks."""
    bits = {call: 1 << number for number, call in enumerate(calls)}
    predecessors = {call: sum(bits[earlier] for earlier in set(call.after)) for call in calls}
    completed = sorted((call for call in calls if call.result is not Outcome.UNKNOWN), key=lambda call: call.ended)
    stack, seen = [(0, Reading())], set()
    while stack:
        placed, state = stack.pop()
        first_end = next((call.ended for call in completed if not placed & bits[call]), None)
        if first_end is None:
            return True
        candidates = [
            call
            for call in calls
            if call.began <= first_end and not placed & bits[call] and not predecessors[call] & ~placed
        ]
        # The call that ended first is the likeliest to be next, so it goes on top of the stack.
        for call in sorted(candidates, key=lambda call: -call.ended):
            for after, result in steps(state, call):
                # An unknown call that changes nothing might as well never happen.
                fits = after != state if call.result is Outcome.UNKNOWN else result == call.result
                if fits and (node := (placed | bits[call], after)) not in seen:
                    seen.add(node)
                    stack.append(node)
        if len(seen) > SEARCH_STATES_MAX:
            raise Undecided
    return False


def _event_violations(publishes: list[Call], stored: tuple[int, ...]) -> Iterator[str]:
    by_event = defaultdict(list)
    for call in publishes:
        by_event[call.value].append(call)
    acknowledged_at = {}
    for event, calls in by_event.items():
        if ends := [call.ended for call in calls if not isinstance(call.result, Outcome)]:
            acknowledged_at[event] = min(ends)
            if event not in stored:
                yield f"acknowledged event {event} is lost"
        if sum(call.result is True for call in calls) > 1:
            yield f"event {event} was reported as new twice"
        if ends and not any(call.result in (True, Outcome.UNKNOWN) for call in calls):
            yield f"event {event} was only reported as a duplicate"

    latest_start, seen = -math.inf, set()
    for event in stored:
        starts = [call.began for call in by_event.get(event, ()) if call.result is not Outcome.REJECTED]
        if event in seen:
            yield f"event {event} is stored twice"
        elif event not in by_event:
            yield f"event {event} was never published"
        elif not starts:
            yield f"rejected event {event} is stored"
        elif acknowledged_at.get(event, math.inf) < latest_start:
            yield f"event {event} is stored after one that was published later"
        latest_start = max(latest_start, min(starts, default=-math.inf))
        seen.add(event)


def _token_violations(acts: list[Act]) -> Iterator[str]:
    newest, first_use = {}, {}
    for act in sorted(acts):
        if act.token < newest.setdefault(act.resource, act.token):
            yield f"{act.process} acts for {act.resource} under token {act.token} after {newest[act.resource]}"
        newest[act.resource] = max(act.token, newest[act.resource])
        first = first_use.setdefault(act.token, act)
        if (first.resource, first.process) != (act.resource, act.process):
            users = " and ".join(f"{one.resource} in {one.process}" for one in (first, act))
            yield f"token {act.token} is used for {users}"
