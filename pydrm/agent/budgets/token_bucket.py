"""
`TokenBucket`: a token bucket that holds one token, for a rate that may change at any time. Sans I/O.

It holds one, because each node has a bucket of its own. So in any time all nodes together stay within their common
rate, plus at most one for each node.
"""

from __future__ import annotations

_NEARLY = 1 - 1e-9


class TokenBucket:
    """A bucket that is full at first."""

    __slots__ = ("_filled_at", "_level")

    def __init__(self) -> None:
        self._level = 1.0
        self._filled_at: float | None = None

    def wait_s(self, now: float, rate_per_s: float) -> float:
        """
        Return how many seconds until the bucket is full at *rate_per_s*: 0 if it is full, infinity at a rate of 0.

        The time since the last call counts at *rate_per_s*. So call this often if the rate changes.
        """
        if self._filled_at is not None:
            self._level = min(1.0, self._level + max(now - self._filled_at, 0.0) * rate_per_s)
        self._filled_at = now
        if self._level >= _NEARLY:
            return 0.0
        return (1.0 - self._level) / rate_per_s if rate_per_s > 0 else float("inf")

    def take(self) -> None:
        """Empty the bucket. Call it only after `wait_s` has returned 0."""
        self._level = max(self._level - 1.0, 0.0)
