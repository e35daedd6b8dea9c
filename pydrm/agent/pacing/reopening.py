"""
`Reopening`: how fast handles are opened after one lease after another was lost. Sans I/O.

Opening all of them at once can keep a busy machine from renewing the lease. Then all is lost again, and so on, even
when nothing else keeps the machine busy any more. So after the second lost lease in a row a node begins slowly. It
opens half as many again in each second, and begins anew when the lease runs short.
"""

from __future__ import annotations

import math

# Leases that are lost so soon after each other are lost in a row.
IN_A_ROW_S = 30.0
FIRST_PER_S = 8.0
GROWTH_PER_S = 1.5
# With so many it has recovered.
MOST_PER_S = 500.0


class Reopening:
    def __init__(self) -> None:
        self._lost_at = -math.inf
        self._per_s = math.inf
        self._room = 0.0
        self._looked_at = 0.0

    def lease_lost(self, now: float) -> None:
        if now - self._lost_at < IN_A_ROW_S:
            self._per_s = FIRST_PER_S
            self._room = 0.0
        self._lost_at = self._looked_at = now

    def room(self, now: float, *, short: bool) -> float:
        """Return how many handles may be opened now; *short* tells that the lease runs short."""
        if self._per_s > MOST_PER_S or now - self._lost_at > 2 * IN_A_ROW_S:
            self._per_s = math.inf
            return math.inf
        # While there was no lease, nothing got better.
        passed_s = min(now - self._looked_at, 0.1)
        self._looked_at = now
        self._per_s = FIRST_PER_S if short else self._per_s * GROWTH_PER_S**passed_s
        self._room = min(self._room + self._per_s * passed_s, max(1.0, self._per_s / 10))
        return self._room

    def opened(self, count: int) -> None:
        self._room -= count
