"""
`Counts`: messages of third parties that did not reach the app, and how long its callbacks took.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from pydrm.monitoring.instruments import Histogram
from pydrm.system.clock import SystemClock


@attrs.define
class Counts:
    """
    Counted for all resources of a node together, of any kind.

    Attributes:
        callback_failures: Messages whose callbacks raised an error, and messages of Redis that could not be decoded.
        dropped_messages: Messages that arrived after the lease was over.
        overflowed_messages: Messages that were dropped from a full queue for newer ones.
        undecodable_messages: Messages of websockets that were not valid JSON, though `decode` is "json".
        cut_off_entries: Entries that a Redis server removed from a stream before they were read, as far as it counts.
        callback_seconds: How long callbacks took, by the clock *now*.
    """

    callback_failures: int = 0
    dropped_messages: int = 0
    overflowed_messages: int = 0
    undecodable_messages: int = 0
    cut_off_entries: int = 0
    callback_seconds: Histogram = attrs.field(factory=Histogram, eq=False)
    now: Callable[[], float] = attrs.field(default=SystemClock().now, eq=False)

    def begin_anew(self) -> None:
        """Set all to 0."""
        fresh = Counts()
        for field in attrs.fields(Counts):
            if field.name != "now":
                setattr(self, field.name, getattr(fresh, field.name))
