"""
`Starts`: spreads requests that fall due together over several iterations of the event loop.

A TLS handshake takes milliseconds of CPU time, so a thousand at once would block the application for seconds. Only the
start of a request is counted, so one that hangs delays no other.

    Rule 1.  A request waits here last, after its claim: one commit ends the wait of many claims at once.
    Rule 2.  A request under a rate limit does its waiting before the limiter, and afterwards goes ahead of the others.
             Behind a long queue, evenly spaced requests would become a burst.
    Rule 3.  A request that is expected to reuse a connection counts for less. Small groups of requests end in small
             groups of results, and each of these takes a commit.
"""

import asyncio
from collections import deque

from pydrm.agent.handles.interface.context import HoldContext

STARTS_MAX = 8
REUSE_COST = 1 / 8

_Queue = deque[tuple[asyncio.Future[None], float]]


class Starts:
    """Lets `STARTS_MAX` requests start in each iteration of the event loop."""

    def __init__(self) -> None:
        self._started = 0.0
        self._paced: _Queue = deque()
        self._others: _Queue = deque()

    async def may_request(self, context: HoldContext) -> None:
        """Replaces `Hold.may_request`, for a request that calls `turn` afterwards."""
        if context.budget.is_limited and not self._take(1):
            await self._wait(self._others, 1)
        await context.budget.may_request()

    async def turn(self, context: HoldContext, *, reuses: bool = False) -> bool:
        """Wait until a request may start. Return False if it must not, because a cooldown began meanwhile."""
        cost = REUSE_COST if reuses else 1
        if self._take(cost):
            return True
        await self._wait(self._paced if context.budget.is_limited else self._others, cost)
        return not context.budget.in_cooldown

    async def _wait(self, queue: _Queue, cost: float) -> None:
        waiting = asyncio.get_running_loop().create_future()
        queue.append((waiting, cost))
        await waiting

    def _take(self, cost: float) -> bool:
        if self._started >= STARTS_MAX:
            return False
        if not self._started:
            asyncio.get_running_loop().call_soon(self._next_iteration)
        self._started += cost
        return True

    def _next_iteration(self) -> None:
        self._started = 0
        while self._started < STARTS_MAX and (queue := self._paced or self._others):
            waiting, cost = queue.popleft()
            if not waiting.done():
                waiting.set_result(None)
                self._take(cost)
