"""
`Window`: how many requests a working receiver gets at a time. Sans I/O.

Suppose that a receiver has one worker, which needs 2 s for an event. Of 16 requests, it responds to 7 within the
timeout. It still handles the others, so their retries wait behind them, and time out too. The window then shrinks to
half of those 7. But requests also time out without a queue, and a smaller window would then only delay events.

    Rule 1.  A full window shrinks only if the last success before the timeouts showed a queue: it was unusually slow,
             and more requests were waiting than the receiver had accepted in a whole timeout.
    Rule 2.  In a queue, all of those time out. A success before that undoes the change.
    Rule 3.  A response that overtakes older requests shows several workers, and the window keeps room for them.
    Rule 4.  A reduced window grows while responses leave a margin to the timeout, and shrinks if they don't. Further
             timeouts halve it.

Rules 2 and 3 protect slow receivers that work in parallel. Without them, some get their events several times later.
"""

import math
from bisect import bisect_left
from collections.abc import Sequence

import msgspec

CONCURRENCY = 16

# A receiver at which only some requests hang rarely has this many timeouts in a row.
_TIMEOUTS_MIN = 3
# A timer may fire slightly early.
_TIMEOUT_PART = 0.99
# A success is unusually slow if it took this many times as long as the fastest recent one.
_SLOWER = 1.5
# Requests that start within this time may arrive in any order, so they don't count as overtaken.
_REORDERED_S = 0.5
# The window has room for at least this many requests for each additional worker.
_PER_WORKER = 3
# If a full window would take less than this part of the timeout, each success adds a request.
_QUICK_PART = 0.25
# Otherwise that takes a window of successes, and at least this many, because a tiny window has little margin.
_SUCCESSES_MIN = 6


class _Success(msgspec.Struct, frozen=True, gc=False):
    at: float
    took_s: float
    overtaken: int  # the older requests that were still in flight


class Window:
    """
    The window of one receiver. Times are in seconds on the node's clock.

    Args:
        size: What the previous holder has learned; at least 1.
    """

    __slots__ = ("_fallback", "_fastest_s", "_recent", "_size", "_timeout_s", "_timeouts", "_waiting")

    def __init__(self, timeout_s: float, size: int = CONCURRENCY) -> None:
        self._timeout_s = timeout_s
        # The size now, and after a run of timeouts.
        self._size = self._fallback = float(min(size, CONCURRENCY))
        self._recent: list[_Success] = []
        # The requests that the last success left waiting, and the timeouts since.
        self._waiting = self._timeouts = 0
        # The best estimate of a response time without queueing.
        self._fastest_s = math.inf

    @property
    def size(self) -> int:
        """How many requests may be in flight. A few timeouts reduce it, but only `unanswered` makes that last."""
        return int(self._fallback if self._timeouts >= _TIMEOUTS_MIN else self._size)

    def succeeded(self, began: float, now: float, others: Sequence[float], *, hook_s: float = 0.0) -> None:
        """
        Record a success.

        Args:
            others: The start times of the requests that are still in flight, oldest first.
            hook_s: How long it took to get the credentials. That says nothing about the receiver.
        """
        took_s, load = now - began - hook_s, len(others) + 1
        self._recent.append(_Success(now, took_s, bisect_left(others, began - _REORDERED_S)))
        del self._recent[:-CONCURRENCY]
        self._waiting, self._timeouts, self._fallback = len(others), 0, CONCURRENCY
        if self._size < CONCURRENCY:
            # If even a single request is slow, the receiver has become slower, and the window must grow from there.
            self._fastest_s = took_s if load == self.size == 1 else min(self._fastest_s, took_s)
            self._size = self._bounded(self._size + self._step(took_s, load))
            self._fallback = self._bounded(self._size / 2)
        elif took_s > self._timeout_s / 2 and took_s > _SLOWER * min(one.took_s for one in self._recent):
            capacity = sum(now - one.at < self._timeout_s for one in self._recent)
            if load > max(capacity, CONCURRENCY / 2):
                self._fallback = self._bounded(capacity / 2)

    def unanswered(self, took_s: float) -> None:
        """Record a request without a response. Once all that waited have timed out, the queue is confirmed (rule 2)."""
        self._timeouts += took_s >= _TIMEOUT_PART * self._timeout_s
        if self._timeouts >= max(_TIMEOUTS_MIN, self._waiting):
            self._size, self._fastest_s = self._fallback, math.inf

    def _step(self, took_s: float, load: int) -> float:
        """Return how much a reduced window grows, given the margin that one of *load* requests has left (rule 4)."""
        if took_s / load * CONCURRENCY < _QUICK_PART * self._timeout_s:
            return 1
        if took_s > (self._fastest_s + self._timeout_s) / 2:
            return -0.5
        # Light traffic says nothing about the next burst.
        return 1 / max(self._size, _SUCCESSES_MIN) if 2 * load > self.size else 0

    def _bounded(self, size: float) -> float:
        """Return *size*, or more if overtaken requests have shown that the receiver has several workers (rule 3)."""
        least = 1 + _PER_WORKER * max(one.overtaken for one in self._recent)
        return min(max(size, least), CONCURRENCY)
