"""
Time and chance, as arguments.

Only the outermost code reads the clock of the host or draws random numbers. All other code gets a `Clock` and a
`Random` as arguments, so that a simulation can repeat the whole life of a cluster from one seed.
"""

from __future__ import annotations

import asyncio
import time
from typing import Protocol


class Clock(Protocol):
    """The time, for leases and for waiting."""

    def now(self) -> float:
        """Seconds since an arbitrary start. Never goes back, and counts the time in which the host is suspended."""

    def wall(self) -> float:
        """Seconds since the epoch. It may jump, so no lease depends on it."""

    async def sleep(self, seconds: float) -> None:
        """Return after *seconds*; other tasks of the caller's loop run meanwhile."""


class Random(Protocol):
    """A source of random numbers; `random.Random` satisfies it."""

    def random(self) -> float:
        """A float, 0 <= x < 1."""


class SystemClock:
    """
    The host's clock.

    It reads CLOCK_BOOTTIME where that exists (Linux). CLOCK_MONOTONIC stands still while the machine is suspended
    (clock_gettime(2)), so a lease would seem fresh afterwards.
    """

    _source = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def now(self) -> float:
        return time.clock_gettime(self._source)

    def wall(self) -> float:
        return time.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
