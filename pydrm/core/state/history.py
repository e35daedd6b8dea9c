"""
`History`: the newest events of the resources with their causes, the same on every node.

`evolve` notes each change of an assignment, and `write` makes rows of them when a request has been applied as a whole.
So a resource that is taken from a dead node and given to another one by the same request has one row.

The log has no clock. A row has the time of the nodes' renewals: see `State.wall_ms`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping

import msgspec

from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Condition, Phase
from pydrm.core.tables.table import ShortTable

# The protocol with which histories came.
SINCE = 2

ROWS_MAX = 20_000
RESOURCE_ROWS_MAX = 50


class Happened(enum.Enum):
    """An event in the life of a resource."""

    ADDED = "added"
    CHANGED = "changed"  # it has a new definition, and its holder has to open it anew
    MOVES = "moves"  # its holder has to close it, because another node is to hold it
    ASSIGNED = "assigned"
    WAITS = "waits"  # no node may hold it
    OPEN = "open"
    FAILS = "fails"
    PARKED = "parked"
    REMOVED = "removed"


class HistoryRow(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    Something that has happened to a resource.

    Attributes:
        number: Counts the rows of the cluster.
        at_ms: In milliseconds since the epoch, to half a second or so; 0 if no node had said the time.
        cause: Why.
        by: The node that joined, stopped, died or was asked; "" if none did.
        node, token: The holder and its token; "" and 0 without one.
        detail: The error, or all errors for which a node gave it up; the reason of a pause; or how long a lease was
            that was not renewed.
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
    Attributes:
        rows: By number.
        next_number: That of the next row.
        is_kept: Whether anything is noted. Not before every node knows histories.
    """

    def __init__(self) -> None:
        self.rows: ShortTable[int, HistoryRow] = ShortTable()
        self.next_number = 1
        self.is_kept = False
        # Lists, because most are short, and a deque takes 600 bytes.
        self._numbers: dict[str, list[int]] = {}
        # For each assignment that the request has changed: how it was before, how it is now, and why.
        self._noted: dict[AssignmentKey, tuple[Assignment | None, Assignment | None, Cause]] = {}

    @property
    def has_news(self) -> bool:
        """Whether something was noted that `write` has not seen."""
        return bool(self._noted)

    def of(self, resource: str) -> list[HistoryRow]:
        """The rows of one resource, the oldest first. Call it on any thread."""
        numbers = self._numbers.get(resource)
        found = [self.rows.get(number) for number in (numbers.copy() if numbers is not None else ())]
        return [row for row in found if row is not None]

    def since(self, number: int) -> list[HistoryRow]:
        """The rows from *number* on. Call it on any thread."""
        first = max(number, self.next_number - ROWS_MAX)
        found = [self.rows.get(number) for number in range(first, self.next_number)]
        return [row for row in found if row is not None]

    def note(self, old: Assignment | None, new: Assignment | None, key: AssignmentKey, cause: Cause) -> None:
        """Note that an assignment has changed. The first cause counts, or that it is parked: the others follow."""
        noted = self._noted.get(key)
        if noted is not None:
            old, cause = noted[0], cause if cause is Cause.PARKED else noted[2]
        self._noted[key] = (old, new, cause)

    def write(
        self,
        at_ms: int,
        by: str,
        parked_for: Callable[[str], str],
        *,
        lease: str,
        errors: Mapping[str, str],
    ) -> None:
        """
        Make rows of the changes that were noted.

        Args:
            parked_for: Returns the reason for which a resource is parked.
            lease: How long the lease was that *by* did not renew; "" if it ended otherwise.
            errors: For which a node gives resources up, by resource.
        """
        noted, self._noted = self._noted, {}
        for (resource, _), (old, new, cause) in noted.items():
            happened = _what(old, new, cause)
            if happened is None:
                continue
            holder = new.holder if new is not None else None
            detail = lease if cause is Cause.EXPIRED else ""
            if happened is Happened.PARKED:
                detail = errors.get(resource) or parked_for(resource)
            if cause is Cause.GIVEN_UP:
                detail = errors.get(resource, "")
            if happened is Happened.FAILS and holder is not None:
                detail = holder.detail
            node, token = (holder.node, holder.token) if holder is not None else ("", 0)
            self.add(HistoryRow(self.next_number, at_ms, resource, happened, cause, by, node, token, detail))

    def add(self, row: HistoryRow) -> None:
        """Add the next row, and drop the oldest ones of its resource and of all that are too many."""
        self.rows.put(row.number, row)
        self.next_number = row.number + 1
        numbers = self._numbers.get(row.resource)
        if numbers is None:
            self._numbers[row.resource] = [row.number]
        else:
            numbers.append(row.number)
            if len(numbers) > RESOURCE_ROWS_MAX:
                self.rows.drop(numbers.pop(0))
        oldest = self.rows.drop(row.number - ROWS_MAX)
        if oldest is not None:
            numbers = self._numbers[oldest.resource]
            del numbers[0]
            if not numbers:
                del self._numbers[oldest.resource]


def _what(old: Assignment | None, new: Assignment | None, cause: Cause) -> Happened | None:
    """Name the event that the change from *old* to *new* is for people; None if it is none."""
    if new is None:
        return Happened.REMOVED
    if old is None:
        return Happened.ADDED
    if cause is Cause.PARKED:
        return Happened.PARKED
    if new.phase is Phase.PARKED:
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
    # A detail may change with each try. The first one tells enough.
    return Happened.FAILS if before.condition is not after.condition else None
