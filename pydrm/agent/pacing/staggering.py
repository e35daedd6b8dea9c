"""
Makes planned moves close the resources of one anti-affinity group (`apart`) one at a time. Sans I/O.

The state machine may begin several moves of a group at once. Each holder keeps its resource open until its turn. All
nodes apply the same log, so they agree on the order without a message or a replicated record.

    Rule 1.  Planned moves within a group proceed in the order in which their releases appear in the Raft log.
    Rule 2.  A turn begins when no other resource of the group is in transit: closed by a move, a failover or a new
             definition, and not yet open again.
    Rule 3.  A resource counts as in transit for `timeout_s` at most, and not at all if it was failing before.
    Rule 4.  A stopping node waits only until its deadline.
    Rule 5.  A pause, a removal and a new definition never wait.
    Rule 6.  Nor does a resource that is moved again while it is in transit, because the others are waiting for it. A
             snapshot doesn't tell which those are, so for `timeout_s` after one, this goes for each that wasn't held
             and open in it.
"""

import math
from collections.abc import Callable, Iterable

from pydrm.agent.leader.timers import TimerQueue
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, Condition, Phase
from pydrm.core.state.records.definitions import Record
from pydrm.core.state.records.requirements import requirements_of

# OPENED means that the next holder is ready, after a manual move or within a budget.
_PLANNED = (Cause.BALANCED, Cause.STOPPED, Cause.DRAINED, Cause.OPENED)
_FAILING = (Condition.RETRYING, Condition.FAILED, Condition.STUCK)
_TIMEOUT_BATCH_MAX = 1000


class Staggering:
    """
    The engine's thread writes; the app's loop calls `may_close` and sets `deadline`.

    Args:
        on_turn: Called with the id of a waiting resource when it may be closed.

    Attributes:
        deadline: The time after which no resource on this node waits (rule 4).
    """

    def __init__(self, timeout_s: float, on_turn: Callable[[str], None]) -> None:
        self.deadline = math.inf
        self._timeout_s = timeout_s
        self._on_turn = on_turn
        # The group of each resource that is waiting or in transit, and the same resources by group. Waiting resources
        # map to the revision of their definition.
        self._group_of: dict[str, str] = {}
        self._waiting: dict[str, dict[str, int]] = {}
        self._in_transit: dict[str, set[str]] = {}
        self._timeouts: TimerQueue[str] = TimerQueue()
        # The token of each release seen by `record`. The application's loop may see a release in the state earlier.
        self._recorded: dict[str, int] = {}
        # The resources that other nodes may still count as in transit from before the last snapshot (rule 6).
        self._maybe_in_transit: set[str] = set()
        self._maybe_in_transit_until = math.inf

    def may_close(self, assignment: Assignment, record: Record) -> bool:
        """Return whether the holder may close a resource that it must release. If not, `on_turn` is called later."""
        resource, holder = assignment.resource, assignment.holder
        if assignment.phase is not Phase.RELEASING or holder is None:
            return True
        if record.suspension is not None or record.revision != holder.revision:
            return True
        group = requirements_of(record.definition).apart
        return not group or (
            self._recorded.get(resource) == holder.token and resource not in self._waiting.get(group, ())
        )

    def record(self, assignment: Assignment, record: Record | None, cause: Cause, now: float) -> None:
        """Process an assignment change applied at *now*."""
        resource, holder = assignment.resource, assignment.holder
        if record is None or assignment.phase in (Phase.SUSPENDED, Phase.REMOVING):
            self.drop(resource, now)
        elif assignment.phase is Phase.RELEASING:
            assert holder is not None
            if self._recorded.get(resource) != holder.token and (group := requirements_of(record.definition).apart):
                self._record_release(assignment, group, cause, now)
                self._recorded[resource] = holder.token
        elif holder is not None and holder.condition in (Condition.OPEN, Condition.FAILED):
            self.drop(resource, now)
        elif self._recorded.pop(resource, None) is not None:
            if resource in self._group_of:
                self._begin_transit(resource, self._group_of[resource], now)
        elif cause in (Cause.EXPIRED, Cause.FORCED) and (group := requirements_of(record.definition).apart):
            self._begin_transit(resource, group, now)

    def redefined(self, record: Record, now: float) -> None:
        """Process a new definition or a pause, which ends the resource's wait (rule 5)."""
        resource = record.definition.id
        group = self._group_of.get(resource)
        if group is None or resource not in self._waiting.get(group, ()):
            return
        if record.suspension is not None or record.revision != self._waiting[group][resource]:
            self._begin_transit(resource, group, now)

    def drop(self, resource: str, now: float) -> None:
        """Stop tracking *resource*, because it is open again or won't be reopened."""
        self._recorded.pop(resource, None)
        self._maybe_in_transit.discard(resource)
        self._leave(resource, now)

    def restored(self, assignments: Iterable[Assignment], mine: list[Assignment], now: float) -> None:
        """Reset after a snapshot, which doesn't preserve the order. Releases in *mine* don't wait."""
        self._group_of, self._waiting, self._in_transit, self._timeouts = {}, {}, {}, TimerQueue()
        self._recorded = {one.resource: one.holder.token for one in mine if one.holder and one.phase is Phase.RELEASING}
        self._maybe_in_transit = {one.resource for one in assignments if not _is_held_open(one)}
        self._maybe_in_transit_until = now + self._timeout_s

    def tick(self, now: float) -> None:
        """End the waits that have timed out (rules 3, 4 and 6)."""
        if now >= self._maybe_in_transit_until:
            self._maybe_in_transit.clear()
        for resource in self._timeouts.due(now, _TIMEOUT_BATCH_MAX, 0.0):
            self._leave(resource, now)
        if now >= self.deadline:
            for group, waiting in list(self._waiting.items()):
                for resource in list(waiting):
                    self._begin_transit(resource, group, now)

    def _record_release(self, assignment: Assignment, group: str, cause: Cause, now: float) -> None:
        resource, holder, target = assignment.resource, assignment.holder, assignment.target
        assert holder is not None
        overlaps = target is not None and target.condition is Condition.OPEN
        if resource in self._group_of or overlaps or holder.condition in _FAILING or cause is Cause.GIVEN_UP:
            return
        may_be_awaited = resource in self._maybe_in_transit and holder.condition is not Condition.OPEN
        if cause in _PLANNED and group in self._in_transit and not may_be_awaited:
            self._group_of[resource] = group
            self._waiting.setdefault(group, {})[resource] = holder.revision
        else:
            self._begin_transit(resource, group, now)

    def _begin_transit(self, resource: str, group: str, now: float) -> None:
        group = self._group_of.setdefault(resource, group)
        self._in_transit.setdefault(group, set()).add(resource)
        self._timeouts.put(resource, now + self._timeout_s)
        self._end_wait(resource, group)

    def _leave(self, resource: str, now: float) -> None:
        group = self._group_of.pop(resource, None)
        if group is None:
            return
        self._timeouts.drop(resource)
        self._end_wait(resource, group)
        self._in_transit[group].discard(resource)
        if not self._in_transit[group]:
            del self._in_transit[group]
            if group in self._waiting:
                self._begin_transit(next(iter(self._waiting[group])), group, now)

    def _end_wait(self, resource: str, group: str) -> None:
        waiting = self._waiting.get(group, {})
        if resource in waiting:
            del waiting[resource]
            if not waiting:
                del self._waiting[group]
            self._on_turn(resource)


def _is_held_open(assignment: Assignment) -> bool:
    holder = assignment.holder
    return assignment.phase is Phase.HELD and holder is not None and holder.condition is Condition.OPEN
