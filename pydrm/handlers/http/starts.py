"""
`Starts`: spreads requests that fall due together over several iterations of the event loop.

A TLS handshake takes milliseconds of CPU time, so a thousand at once would block the application for seconds. Only the
start of a request is counted, so one that hangs delays no other.

    Rule 1.  A request waits here last, after its claim: one commit ends the wait of many claims at once.
    Rule 2.  A request under a rate limit does its waiting before the limiter, and afterwards goes ahead of the others.
             Behind a long queue, evenly spaced requests would become a burst.
"""

from __future__ import annotations

import asyncio
from collections import deque

from pydrm.agent.handles.hold import Hold

STARTS_MAX = 8


class Starts:
    """Lets `STARTS_MAX` requests start in each iteration of the event loop."""

    def __init__(self) -> None:
        self._started = 0
        self._paced: deque[asyncio.Future[None]] = deque()
        self._others: deque[asyncio.Future[None]] = deque()

    async def may_request(self, hold: Hold) -> None:
        """Replaces `Hold.may_request`, for a request that calls `turn` afterwards."""
        if hold.limited:
            await self._wait(self._others)
        await hold.may_request()

    async def turn(self, hold: Hold) -> bool:
        """Wait until a request may start. Return False if it must not, because a cooldown began meanwhile."""
        has_waited = await self._wait(self._paced if hold.limited else self._others)
        return not (has_waited and hold.held_back)

    async def _wait(self, queue: deque[asyncio.Future[None]]) -> bool:
        if self._started < STARTS_MAX:
            self._count()
            return False
        queue.append(asyncio.get_running_loop().create_future())
        await queue[-1]
        return True

    def _count(self) -> None:
        if not self._started:
            asyncio.get_running_loop().call_soon(self._next_iteration)
        self._started += 1

    def _next_iteration(self) -> None:
        self._started = 0
        while self._started < STARTS_MAX and (queue := self._paced or self._others):
            if not (waiting := queue.popleft()).done():
                waiting.set_result(None)
                self._count()
