"""
`Progress`: what one connection of a feed has delivered, and so what the database must have. It does no I/O.

`Streams` can't see what pydrm does with a callback's error. It only sees whether the next call has the same message.
"""

import enum
import weakref
from collections.abc import Sequence

import attrs
import psycopg

from pydrm import Message, Permanent, Reconnect, Temporary

# The classes of SQLSTATE for invalid data, a violated constraint, a value that is too large, and a trigger's error.
_REJECTIONS = ("22", "23", "54", "P0")


class Failure(enum.Enum):
    """Why a transaction has failed: because of its messages, in spite of them, or in the application's own code."""

    REJECTED = enum.auto()
    OUTAGE = enum.auto()
    UNKNOWN = enum.auto()

    @classmethod
    def of(cls, error: BaseException) -> Failure:
        if isinstance(error, BaseExceptionGroup):
            return cls.OUTAGE if cls.OUTAGE in map(cls.of, error.exceptions) else cls.UNKNOWN
        if isinstance(error, Permanent | psycopg.DataError):
            return cls.REJECTED
        if isinstance(error, psycopg.Error):
            return cls.REJECTED if (error.sqlstate or "").startswith(_REJECTIONS) else cls.OUTAGE
        if isinstance(error, OSError | Temporary | Reconnect) or not isinstance(error, Exception):
            return cls.OUTAGE
        return cls.UNKNOWN


@attrs.define
class Progress:
    """
    Attributes:
        owner: The database and the table from which the connection has resumed.
        needs: It won't deliver this position or a lower one again, so the database must have it.
        seen: The highest position that it has delivered, other than in a call that failed.
        owed: The first position of a call that failed. Nothing may be stored until it has been offered again.
        has_gap: Whether the feed has continued without that. Only a new connection can fill the gap.
        is_writing: Whether a transaction is open.
    """

    owner: tuple[object, str]
    needs: int | None
    seen: int | None = None
    owed: int | None = None
    has_gap: bool = False
    is_writing: bool = False
    # The messages of the call that has last raised `seen`.
    _last_call: list[weakref.ref[Message]] = attrs.field(factory=list, init=False)

    def offered(self, positions: Sequence[int], *, is_list: bool) -> None:
        """Record the start of a call."""
        # The retry of a list may get only the heartbeats at its start.
        if self.owed is not None and (positions or not is_list):
            self.has_gap |= self.owed not in positions
            self.owed = None

    def failed(self, position: int) -> None:
        """Record that a call has failed, and that its first *position* wasn't skipped on purpose."""
        self.owed = position

    def is_missing_from(self, stored: int | None) -> bool:
        """Return whether a database with the position *stored* lacks messages that won't be delivered again."""
        return self.needs is not None and (stored is None or stored < self.needs)

    def committed(self, positions: Sequence[int], messages: Sequence[Message]) -> list[int]:
        """Record a commit, and return those of its *positions* that tie or go back within this connection."""
        before, late = self.seen, []
        for position, message in zip(positions, messages, strict=True):
            if self.seen is None or position > self.seen:
                self.seen = position
            else:
                late.append((position, id(message)))
        # A callback that fails after its commit gets the same objects again.
        retried = {id(one()) for one in self._last_call} if late else ()
        if self.seen is not None and self.seen != before:
            self.needs = self.seen if self.needs is None else max(self.needs, self.seen)
            self._last_call = list(map(weakref.ref, messages))
        return [position for position, identity in late if identity not in retried]
