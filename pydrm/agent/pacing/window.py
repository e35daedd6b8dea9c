"""
`Window`: how many handoffs may be under way at once. Sans I/O.

A large window only makes resources wait without a holder, once the nodes and the third party have as much to do as they
can. So the window follows the time that handoffs take, as TCP Vegas and FAST TCP follow round trips: it is as large as
the quickest time allows without a queue, and `QUEUED` more. A third party that takes half a second to open a connection
gets a large window, and a busy machine a small one.

A node that stops has to be done by a deadline, and drops the rest. So the window is also large enough for that, and
twice as many are queued: several nodes receive them.
"""

from __future__ import annotations

QUEUED = 6


class Window:
    """
    Attributes:
        size: How many handoffs may be under way.
        pace_per_s: How many have to be over each second.
    """

    def __init__(self, least: int, most: int) -> None:
        self.size = least
        self.pace_per_s = 0.0
        self._least = least
        self._most = most
        self._quickest_s = float("inf")
        self._round_began = float("-inf")
        self._took_s: list[float] = []

    def note(self, began: float, now: float) -> None:
        """Note that a handoff which began at *began* is over."""
        took_s = max(now - began, 1e-6)
        self._quickest_s = min(self._quickest_s, took_s)
        self._took_s.append(took_s)
        if began < self._round_began:
            return
        # The first one that began after the last change of the size: now its effect can be seen.
        mean_s = sum(self._took_s) / len(self._took_s)
        queued = 2 * QUEUED if self.pace_per_s else QUEUED
        aim = max(self.size * self._quickest_s / mean_s + queued, self.pace_per_s * mean_s)
        self.size = round(min(max((self.size + aim) / 2, self._least), self._most))
        self._round_began = now
        self._took_s.clear()
