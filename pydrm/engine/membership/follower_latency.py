"""
`FollowerLatency`: how long the other voters take to put entries on disk, as their leader sees it. Sans I/O.

An acknowledgement comes when the entry is on the follower's disk, so it tells how quick that disk is.
"""

from __future__ import annotations

from collections import deque

_KEPT = 5


class FollowerLatency:
    """Times are in seconds of one clock."""

    def __init__(self) -> None:
        self._under_way: dict[str, tuple[int, float]] = {}
        self._took_s: dict[str, deque[float]] = {}

    def sent(self, peer: str, index: int, now: float) -> None:
        """Note that entries up to *index* have left for *peer*."""
        self._under_way.setdefault(peer, (index, now))

    def acknowledged(self, peer: str, index: int, now: float) -> None:
        """Note that *peer* has entries up to *index* on disk."""
        expected, sent_at = self._under_way.get(peer, (index + 1, now))
        if index >= expected:
            del self._under_way[peer]
            self._took_s.setdefault(peer, deque(maxlen=_KEPT)).append(now - sent_at)

    def forget(self, peer: str) -> None:
        """Forget *peer*, whose link is lost: it may be down, and then it cannot lead."""
        self._under_way.pop(peer, None)
        self._took_s.pop(peer, None)

    def quicker_than(self, limit_s: float) -> list[str]:
        """Return the peers whose last answers all took less than *limit_s*."""
        return [peer for peer, took_s in self._took_s.items() if len(took_s) == _KEPT and max(took_s) < limit_s]
