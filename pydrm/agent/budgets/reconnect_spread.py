"""
`ReconnectSpread`: spreads out the return of many connections that one third party has lost at about the same time. Sans
I/O.

A third party that restarts loses all its connections at once. If all came back within a tenth of a second, that could
bring it down again (RFC 6455, section 7.2.3). The first few come back as soon as a single one would. Where thousands
are open, some are lost every second while all is well, so it takes a notable part of them.
"""

from __future__ import annotations

import msgspec

from pydrm.system.clock import Random

FEW = 10
FEW_PART = 0.05
WITHIN_S = 1.0
SPREAD_S = 5.0

_THIRD_PARTIES_MAX = 1000


class _Series(msgspec.Struct):
    """
    Losses that follow one another.

    Attributes:
        begun: When the first one was.
        few: After how many losses the next ones are spread out.
        count: How many there were.
    """

    begun: float
    few: float
    count: int = 0

    def is_over(self, now: float) -> bool:
        return now - self.begun > (SPREAD_S if self.count > self.few else WITHIN_S)


class ReconnectSpread:
    def __init__(self, random: Random) -> None:
        self._random = random
        self._series: dict[str, _Series] = {}  # by third party

    def pause_s(self, third_party: str, now: float, connections: int) -> float:
        """
        Note that a connection was lost; return the least time in seconds before it may be opened again.

        Args:
            connections: How many were open there just before, on this node.
        """
        series = self._series.get(third_party)
        if series is None or series.is_over(now):
            if len(self._series) >= _THIRD_PARTIES_MAX:
                self._series.clear()
            series = self._series[third_party] = _Series(now, max(FEW, connections * FEW_PART))
        series.count += 1
        return self._random.random() * SPREAD_S if series.count > series.few else 0.0
