"""
`History`: the recent events of each resource and their causes, identical on every node.

`evolve` records each assignment change, and `write` turns them into rows once the whole request has been applied. A
resource that one request takes from a dead node and assigns to another therefore gets a single row.

The Raft log has no clock, so timestamps come from lease renewals; see `State.wall_ms`.
"""

import enum
from collections import OrderedDict
from collections.abc import Callable, Mapping

import msgspec

from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Condition, Phase
from pydrm.core.tables.table import ShortTable

ROWS_MAX = 20_000
RESOURCE_ROWS_MAX = 50
# Since protocol 5, a full history first evicts the rows that a resource has beyond its latest few.
RESOURCE_ROWS_FAIR = 10
# A feed that fails for some of its messages begins to drop them again and again, which must not evict its other rows.
UNHANDLED_AGAIN_MS = 3_600_000


class Happened(enum.Enum):
    """The type of a history event."""

    ADDED = "added"
    CHANGED = "changed"  # it has a new definition, and its holder must reopen it
    MOVES = "moves"  # its holder must close it so that another node can take over
    ASSIGNED = "assigned"
    WAITS = "waits"  # no node may hold it
    OPEN = "open"
    FAILS = "fails"
    SUSPENDED = "parked"
    REMOVED = "removed"
    DROPPED = "dropped"  # the event store was full and dropped its deliveries; since protocol 3
    LOST = "lost"  # its holder released it with undelivered messages, or the next never got them; since protocol 7
    UNHANDLED = "unhandled"  # it is open, but has begun to drop its messages; since protocol 10
    FORMED = "formed"  # the whole cluster, whose rows have no resource; since protocol 4
    RECOVERED = "recovered"  # likewise


_FRESH_STARTS = (Happened.ADDED, Happened.OPEN, Happened.REMOVED)


class HistoryRow(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    One event in the history of a resource.

    Attributes:
        number: A cluster-wide sequence number.
        at_ms: Milliseconds since the epoch, as of the latest lease renewals; 0 if no node had reported its time.
        cause: The reason for the event.
        by: The node that joined, stopped, died or received the request; "" if there is none.
        node, token: The holder and its token; "" and 0 without one.
        detail: The error, all errors that made a node give up, the reason for a pause or for a new connection, the
            duration of an expired lease, or the number of lost messages.
    """

    number: int
    at_ms: int
    resource: str
    happened: Happened
    cause: Cause
    by: str = ""
    node: str = ""
    token: int = 0
    detail: str = ""

    def parts(self) -> tuple[object, ...]:
        return msgspec.structs.astuple(self)


class History:
    """
    The recent history rows of all resources.

    Attributes:
        rows: By number.
        next_number: The number of the next row.
        is_kept: Whether history is recorded. False until every node supports it.
        is_fair: Whether `RESOURCE_ROWS_FAIR` applies. Otherwise a row is evicted `ROWS_MAX` numbers later.
    """

    def __init__(self) -> None:
        self.rows: ShortTable[int, HistoryRow] = ShortTable()
        self.next_number = 1
        self.is_kept = False
        self.is_fair = False
        # The rows beyond the fair share, in the order in which they became so. Loading the rows restores that order.
        self._surplus: OrderedDict[int, None] = OrderedDict()
        self._evicted = 0
        # Lists, because most are short, and a deque takes 600 bytes.
        self._numbers: dict[str, list[int]] = {}
        # For each assignment changed by the current request: the old value, the new value and the cause.
        self._recorded: dict[AssignmentKey, tuple[Assignment | None, Assignment | None, Cause]] = {}
        # The resources that have begun to drop their messages with the current request.
        self._unhandled: set[str] = set()

    @property
    def has_news(self) -> bool:
        """Whether there are changes that `write` has not processed yet."""
        return bool(self._recorded or self._unhandled)

    def of(self, resource: str) -> list[HistoryRow]:
        """Return the rows of one resource, oldest first. Thread-safe."""
        numbers = self._numbers.get(resource)
        found = [self.rows.get(number) for number in (numbers.copy() if numbers is not None else ())]
        return [row for row in found if row is not None]

    def since(self, number: int) -> list[HistoryRow]:
        """Return the rows starting at *number*. Thread-safe."""
        if self.next_number - number > ROWS_MAX:
            return [row for row in list(self.rows.values()) if row.number >= number]
        found = [self.rows.get(number) for number in range(number, self.next_number)]
        return [row for row in found if row is not None]

    def resources_among(self, resources: set[str]) -> set[str]:
        """Return those of *resources* that have rows. Thread-safe."""
        return resources.intersection(self._numbers) if resources else set()

    def failing_since_ms(self, resource: str) -> int:
        """Return the time of the first failure since *resource* was last open, redefined or paused, or 0."""
        since_ms = 0
        for row in reversed(self.of(resource)):
            is_pause = row.happened is Happened.SUSPENDED and bool(row.by)
            if is_pause or row.cause is Cause.UPDATED or row.happened in _FRESH_STARTS:
                break
            if row.happened in (Happened.FAILS, Happened.SUSPENDED):
                since_ms = row.at_ms or since_ms
        return since_ms

    def record(self, old: Assignment | None, new: Assignment | None, key: AssignmentKey, cause: Cause) -> None:
        """Record an assignment change. Within a request, the first cause wins, except that SUSPENDED overrides it."""
        recorded = self._recorded.get(key)
        if recorded is not None:
            old, cause = recorded[0], cause if cause is Cause.SUSPENDED else recorded[2]
        self._recorded[key] = (old, new, cause)

    def record_unhandled(self, resource: str, at_ms: int) -> None:
        """Record that *resource* has begun to drop its messages. It gets a row if the request reports the error."""
        last = self.of(resource)[-1:]
        if not any(row.happened is Happened.UNHANDLED and at_ms - row.at_ms < UNHANDLED_AGAIN_MS for row in last):
            self._unhandled.add(resource)

    def write(
        self,
        at_ms: int,
        by: str,
        suspension_reason: Callable[[str], str],
        *,
        lease: str,
        errors: Mapping[str, str],
        losses: Mapping[int, int],
        explains_reopening: bool = False,
    ) -> None:
        """
        Turn the recorded changes into rows.

        Args:
            suspension_reason: Returns the reason for which a resource is suspended.
            lease: The duration of the lease that *by* failed to renew; "" if it ended for another reason.
            errors: The errors that made a node give up, by resource.
            losses: How many messages the released handles have lost, by fencing token.
            explains_reopening: Whether to record why a connection was replaced without a failure. Since protocol 4.
        """
        recorded, self._recorded = self._recorded, {}
        unhandled, self._unhandled = self._unhandled, set()
        for (resource, _), (old, new, cause) in recorded.items():
            for one in old.holders() if losses and old is not None else ():
                if one.token in losses and (new is None or new.holder_under(one.token) is None):
                    row = (Happened.LOST, Cause.RELEASED, "", one.node, one.token, str(losses[one.token]))
                    self.add(HistoryRow(self.next_number, at_ms, resource, *row))
            happened = _event_of(old, new, cause)
            if happened is None and resource in unhandled:
                happened = Happened.UNHANDLED
            if happened is None:
                continue
            holder = new.holder if new is not None else None
            detail = lease if cause is Cause.EXPIRED else ""
            if happened is Happened.SUSPENDED:
                detail = errors.get(resource) or suspension_reason(resource)
            if cause is Cause.GIVEN_UP:
                detail = errors.get(resource, "")
            if happened in (Happened.FAILS, Happened.UNHANDLED) and holder is not None:
                detail = holder.detail
            if explains_reopening and happened is Happened.OPEN and old is not None and old.holder is not None:
                reopens = any(row.happened is Happened.OPEN for row in self.of(resource)[-1:])
                detail = old.holder.detail if reopens else detail
            node, token = (holder.node, holder.token) if holder is not None else ("", 0)
            self.add(HistoryRow(self.next_number, at_ms, resource, happened, cause, by, node, token, detail))

    def add_dropped(self, at_ms: int, resource: str, count: int) -> None:
        """Append a row that says how many deliveries of *resource* have been dropped so far."""
        self.add(HistoryRow(self.next_number, at_ms, resource, Happened.DROPPED, Cause.FULL, detail=str(count)))

    def add_lost(self, at_ms: int, resource: str, cause: Cause, node: str, token: int, count: int) -> None:
        """Append a row that says that *count* messages which *node* had handed over are lost. Since protocol 11."""
        self.add(HistoryRow(self.next_number, at_ms, resource, Happened.LOST, cause, "", node, token, str(count)))

    def add_bootstrap(self, at_ms: int, cluster_id: str, *, recovered: bool) -> None:
        happened = Happened.RECOVERED if recovered else Happened.FORMED
        self.add(HistoryRow(self.next_number, at_ms, "", happened, Cause.NO_QUORUM, detail=cluster_id))

    def has_bootstrap(self, cluster_id: str) -> bool:
        return any(row.detail == cluster_id for row in self.of(""))

    def add(self, row: HistoryRow) -> None:
        """Append a row, and evict rows beyond the per-resource and total limits."""
        self.rows.put(row.number, row)
        self.next_number = row.number + 1
        numbers = self._numbers.get(row.resource)
        if numbers is None:
            self._numbers[row.resource] = [row.number]
        else:
            numbers.append(row.number)
            if len(numbers) > RESOURCE_ROWS_FAIR:
                self._surplus[numbers[-RESOURCE_ROWS_FAIR - 1]] = None
            if len(numbers) > RESOURCE_ROWS_MAX:
                self._evict(numbers[0])
        if not self.is_fair:
            self._evict(row.number - ROWS_MAX)
        elif len(self.rows) > ROWS_MAX:
            self._evict(next(iter(self._surplus)) if self._surplus else self._oldest())

    def _oldest(self) -> int:
        # Finding the first key of a dict scans the slots of the deleted ones, so try the likely number first.
        self._evicted = self._evicted + 1 if self._evicted + 1 in self.rows else next(iter(self.rows))
        return self._evicted

    def _evict(self, number: int) -> None:
        """Drop the row *number*, if it exists. It must be the oldest of its resource."""
        row = self.rows.drop(number)
        if row is not None:
            self._surplus.pop(number, None)
            numbers = self._numbers[row.resource]
            del numbers[0]
            if not numbers:
                del self._numbers[row.resource]


def _event_of(old: Assignment | None, new: Assignment | None, cause: Cause) -> Happened | None:
    """Return the history event for the change from *old* to *new*, or None if it is not worth a row."""
    if new is None:
        return Happened.REMOVED
    if old is None:
        return Happened.ADDED
    if cause is Cause.SUSPENDED:
        return Happened.SUSPENDED
    if new.phase is Phase.SUSPENDED:
        return None
    if new.holder is None:
        return Happened.WAITS if old.holder is not None else None
    if old.holder is None or new.holder.token != old.holder.token:
        return Happened.ASSIGNED
    if new.phase is not old.phase:
        if new.phase in (Phase.RELEASING, Phase.OPENING) and old.phase is Phase.HELD:
            return Happened.CHANGED if cause is Cause.UPDATED else Happened.MOVES
        return None
    return _condition(old, new)


def _condition(old: Assignment, new: Assignment) -> Happened | None:
    assert old.holder is not None
    assert new.holder is not None
    before, after = old.holder, new.holder
    if after.condition is Condition.OPEN:
        return Happened.OPEN if before.condition is not Condition.OPEN else None
    if not after.condition.settled:
        return None
    # The detail may change with each attempt; recording the first one is enough.
    return Happened.FAILS if before.condition is not after.condition else None
