"""
Injectable clocks and random number generators.

Only the outermost code reads the system clock or draws random numbers. All other code takes a `Clock` and a `Random` as
arguments, so that a simulation run is reproducible from its seed.
"""

import asyncio
import math
import time
from typing import Protocol


class Clock(Protocol):
    """A time source for leases and sleeping."""

    def now(self) -> float:
        """Return monotonic time in seconds, including time during which the host was suspended."""

    def wall(self) -> float:
        """Return seconds since the epoch. This clock may jump, so leases never depend on it."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for *seconds* without blocking the event loop."""


class Random(Protocol):
    """A source of random numbers; `random.Random` satisfies it."""

    def random(self) -> float:
        """Return a float in the range 0 <= x < 1."""


class SystemClock:
    """
    The host's clock.

    Uses CLOCK_BOOTTIME where available (Linux). CLOCK_MONOTONIC stops while the machine is suspended
    (clock_gettime(2)), so an expired lease would still look valid after resuming.
    """

    _source = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def now(self) -> float:
        return time.clock_gettime(self._source)

    def wall(self) -> float:
        return time.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


async def wait_for_wakeup(woken: asyncio.Event, timeout_s: float) -> bool:
    """
    Wait until *woken* is set, and set it after *timeout_s*, which may be inf. Return whether it was set in time.

    Unlike `asyncio.timeout`, this doesn't cancel the task. In a process that has imported asyncio twice, no timeout
    recognizes its cancellation, so a loop that waits with one would end silently.
    """
    is_in_time = True

    def time_out() -> None:
        nonlocal is_in_time
        is_in_time = False
        woken.set()

    timer = asyncio.get_running_loop().call_later(timeout_s, time_out) if timeout_s < math.inf else None
    try:
        await woken.wait()
    finally:
        if timer is not None:
            timer.cancel()
    return is_in_time
