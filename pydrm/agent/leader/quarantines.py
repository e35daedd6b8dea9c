"""
Ends the quarantine of resources that no node could open. Sans I/O.

As with leases, each node starts a timer when it applies the change, and the command identifies the quarantine. After a
restart, `resume` subtracts the elapsed time.
"""

from pydrm.agent.leader.timers import TimerQueue
from pydrm.core.commands.resources import EndQuarantine
from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import Change, Defined, Undefined
from pydrm.core.state.records.definitions import Record, SuspensionCause
from pydrm.core.state.state import State

_RETRY_S = 0.5
_EXPIRY_BATCH_MAX = 100


class QuarantineWatch:
    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._ends: TimerQueue[tuple[str, int]] = TimerQueue()

    def record(self, change: Change, now: float) -> None:
        """Process a change applied at *now*. Only definition changes are relevant."""
        match change:
            case Defined(record=record):
                self._track_quarantine(record, now)
            case Undefined(resource=resource):
                self._forget(resource)

    def restored(self, state: State, now: float) -> None:
        """Load *state*, restored from a snapshot at *now*. Known quarantines keep their deadlines."""
        for resource in [known for known in self._numbers if known not in state.quarantined]:
            self._forget(resource)
        for resource in state.quarantined:
            self._track_quarantine(state.records[resource], now)

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Subtract the elapsed time from each quarantine."""
        for resource, number in state.quarantined.items():
            suspension = state.records[resource].suspension
            assert suspension is not None
            self._ends.advance((resource, number), now + suspension.duration_ms / 1000 - ages.age_s(number))

    def due(self, now: float, leads_since: float | None) -> list[EndQuarantine]:
        """Return a limited batch of commands to end expired quarantines, if this node is the leader."""
        if leads_since is None:
            return []
        return [EndQuarantine(*end) for end in self._ends.due(now, _EXPIRY_BATCH_MAX, _RETRY_S)]

    @property
    def next_at(self) -> float:
        """The earliest time at which a quarantine may expire."""
        return self._ends.next_at

    def _track_quarantine(self, record: Record, now: float) -> None:
        suspension, resource = record.suspension, record.definition.id
        if suspension is None or suspension.cause is not SuspensionCause.QUARANTINED:
            self._forget(resource)
        elif self._numbers.get(resource) != suspension.number:
            self._forget(resource)
            self._numbers[resource] = suspension.number
            self._ends.put((resource, suspension.number), now + suspension.duration_ms / 1000)

    def _forget(self, resource: str) -> None:
        number = self._numbers.pop(resource, None)
        if number is not None:
            self._ends.drop((resource, number))
