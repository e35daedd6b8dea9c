"""
`RequestQueues`: the requests that wait until their third party is not held back, in a lane for each.

Handles that wait to connect are in a `GroupQueue`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from pydrm.agent.budgets.group_queue import poll_s
from pydrm.agent.budgets.slow_start import SlowStart
from pydrm.system.clock import Clock


class _Lane(msgspec.Struct, eq=False):
    """
    The requests that wait until a third party is not held back.

    Attributes:
        waiting: How many there are.
        passed: Whether one of them has gone.
    """

    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    slow_start: SlowStart = msgspec.field(default_factory=SlowStart)
    waiting: int = 0
    passed: bool = False


class RequestQueues:
    """
    Args:
        held_back: Returns whether the third party with this name is held back.
    """

    def __init__(self, held_back: Callable[[str], bool], clock: Clock) -> None:
        self._held_back = held_back
        self._clock = clock
        self._lanes: dict[str, _Lane] = {}

    async def until_not_held_back(self, name: str) -> None:
        """Return when *name* is not held back. Of those that waited, one goes at first, and then more and more."""
        lane = self._lanes.get(name)
        if lane is None:
            if not self._held_back(name):
                return
            lane = self._lanes[name] = _Lane()
        lane.waiting += 1
        try:
            async with lane.lock:
                since = self._clock.now()
                while self._held_back(name):
                    lane.slow_start.begin()
                    await self._clock.sleep(poll_s(self._clock.now() - since))
                # The pause comes first here, because nothing can follow the last one.
                if lane.passed and lane.slow_start.runs:
                    await self._clock.sleep(lane.slow_start.next_pause_s())
                lane.passed = True
        finally:
            lane.waiting -= 1
            if not lane.waiting and self._lanes.get(name) is lane:
                del self._lanes[name]
