"""
Message counters with rates: a `Meter` for each hold, and one `Timeline` for the node.

Messages are counted in intervals of `INTERVAL_S`, so a message costs two additions and no timer runs. A rate is the
average over the current and the previous interval. Use both classes only on the application's event loop,
except to read `Meter.backlog`.
"""

from collections import deque

import attrs
import msgspec

INTERVAL_S = 5
INTERVALS_KEPT = 60


# Not a Struct, whose attributes are slower to set.
@attrs.define(eq=False, on_setattr=attrs.setters.NO_OP)
class _Interval:
    number: int
    ends_at: float
    messages: int = 0


class Timeline:
    """The number of messages that all resources of a node received in each interval of the last five minutes."""

    def __init__(self) -> None:
        self._intervals: deque[_Interval] = deque(maxlen=INTERVALS_KEPT + 1)

    def interval_at(self, now: float) -> _Interval:
        number = int(now // INTERVAL_S)
        if not self._intervals or self._intervals[-1].number < number:
            self._intervals.append(_Interval(number, (number + 1) * INTERVAL_S))
        return self._intervals[-1]

    def rate(self, now: float) -> float:
        """Return the current number of messages per second."""
        previous = now // INTERVAL_S - 1
        return sum(one.messages for one in self._intervals if one.number >= previous) / (now - previous * INTERVAL_S)

    def rates(self, now: float) -> list[float]:
        """Return the messages per second in each completed interval, oldest first."""
        counts = {one.number: one.messages for one in self._intervals}
        current = int(now // INTERVAL_S)
        return [counts.get(number, 0) / INTERVAL_S for number in range(current - INTERVALS_KEPT, current)]


_NEVER = _Interval(0, float("-inf"))


# Tens of thousands of holds have one each, so exclude it from garbage collection.
class Meter(msgspec.Struct, gc=False):
    """
    The messages of one hold.

    Attributes:
        errors: How often a callback raised an exception.
        last_at: When the last message arrived, on the node's clock; None before the first.
        backlog: How many are undelivered, for a kind that leaves them at its server; None if that is unknown.
    """

    timeline: Timeline = msgspec.field(default_factory=Timeline)
    messages: int = 0
    errors: int = 0
    last_at: float | None = None
    backlog: int | None = None
    _first_at: float = 0.0
    _interval: _Interval = _NEVER
    # The value of `messages` when `_interval` began, and when the interval before it began.
    _before_current: int = 0
    _before_previous: int = 0

    def record(self, now: float, count: int = 1) -> None:
        """Count messages that arrived at *now*."""
        interval = self._interval
        if now >= interval.ends_at:
            interval = self._advance(now)
        interval.messages += count
        self.messages += count
        self.last_at = now

    def rate(self, now: float) -> float:
        """Return the current number of messages per second."""
        previous = now // INTERVAL_S - 1
        if self.last_at is None or self._interval.number < previous:
            return 0.0
        before = self._before_current if self._interval.number == previous else self._before_previous
        # A resource that was just opened or moved has not been counted for the whole period.
        return (self.messages - before) / max(now - max(previous * INTERVAL_S, self._first_at), 1.0)

    def _advance(self, now: float) -> _Interval:
        if self.last_at is None:
            self._first_at = now
        interval = self.timeline.interval_at(now)
        follows = interval.number == self._interval.number + 1
        self._before_previous = self._before_current if follows else self.messages
        self._before_current, self._interval = self.messages, interval
        return interval
