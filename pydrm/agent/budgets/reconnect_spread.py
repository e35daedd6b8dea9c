"""
Adds jitter to reconnects when a third party drops many connections at about the same time. Sans I/O.

A restarting server drops all its connections at once. If they all came back within 100 ms, it could go down again (RFC
6455, section 7.2.3). The first few reconnect without extra delay. With thousands of open connections, a few are lost
every second in normal operation, so the jitter only applies once a significant fraction is lost.
"""

import msgspec

from pydrm.system.clock import Random

BURST = 10
FEW_PART = 0.05
WITHIN_S = 1.0
SPREAD_S = 5.0

_THIRD_PARTIES_MAX = 1000


class _Series(msgspec.Struct):
    """
    A burst of lost connections.

    Attributes:
        begun: The time of the first loss.
        few: The number of losses after which reconnects are delayed.
        count: The number of losses so far.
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
        Record a lost connection and return the minimum delay before reconnecting, in seconds.

        Args:
            connections: How many connections this node had open to the third party just before.
        """
        series = self._series.get(third_party)
        if series is None or series.is_over(now):
            if len(self._series) >= _THIRD_PARTIES_MAX:
                self._series.clear()
            series = self._series[third_party] = _Series(now, max(BURST, connections * FEW_PART))
        series.count += 1
        return self._random.random() * SPREAD_S if series.count > series.few else 0.0
