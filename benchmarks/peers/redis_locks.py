"""
`RedisLocks`: a key with a TTL for each node and each held resource, renewed by its node.

Scripts change hundreds of locks per request. A node publishes its releases, and a dead node's locks expire.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Collection

from redis.asyncio import Redis
from redis.exceptions import RedisError

from peers.registry import MARGIN, RENEWALS_PER_TTL, groups, spawn

__all__ = ["RedisLocks"]

CHANNEL = "peers"
# Redis does nothing else while a script runs.
LOCKS = 500
CHECK_INTERVAL_S = 0.1

CLAIM = """
local claimed = {}
for place = 3, #ARGV do
    if redis.call("SET", "held:" .. ARGV[place], ARGV[1], "NX", "PX", ARGV[2]) then
        claimed[#claimed + 1] = ARGV[place]
    end
end
return claimed
"""
PROLONG = """
local kept = 0
for place = 3, #ARGV do
    local key = "held:" .. ARGV[place]
    if redis.call("GET", key) == ARGV[1] then
        kept = kept + redis.call("PEXPIRE", key, ARGV[2])
    end
end
return kept
"""
GIVE_BACK = """
for place = 2, #ARGV do
    local key = "held:" .. ARGV[place]
    if redis.call("GET", key) == ARGV[1] then
        redis.call("DEL", key)
    end
end
"""


class RedisLocks:
    def __init__(self, node: str, nodes: Collection[str], port: int, ttl_s: float) -> None:
        """*nodes*: the names of all possible nodes."""
        self.nodes: frozenset[str] = frozenset()
        self.valid_until = 0.0
        self.changed = asyncio.Event()
        self._node = node
        self._names = sorted(nodes)
        self._ttl_s = ttl_s
        self._ttl_ms = round(ttl_s * 1000)
        self._client = Redis(port=port, decode_responses=True)
        self._claim = self._client.register_script(CLAIM)
        self._prolong = self._client.register_script(PROLONG)
        self._give_back = self._client.register_script(GIVE_BACK)
        self._mine: dict[str, None] = {}
        self._others: set[str] = set()  # held by another node at the last attempt
        self._parts = False
        self._tasks: list[asyncio.Task[None]] = []

    async def join(self) -> None:
        news = self._client.pubsub()
        await news.subscribe(CHANNEL)
        await self._renew()
        await self._client.publish(CHANNEL, "")
        await self._check()
        self._tasks = [spawn(task) for task in (self._keep(), self._watch(), self._listen(news))]

    async def rejoin(self) -> None:
        while True:
            with contextlib.suppress(RedisError, OSError):
                await self.give_back(list(self._mine))
                await self._renew()
                return
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def claim(self, resources: Collection[str]) -> list[str]:
        claimed: list[str] = []
        for group in groups([resource for resource in resources if resource not in self._others], LOCKS):
            mine = await self._claim(args=[self._node, self._ttl_ms, *group])
            self._mine.update(dict.fromkeys(mine))
            self._others.update(set(group) - set(mine))
            claimed += mine
        return claimed

    async def give_back(self, resources: Collection[str]) -> None:
        for group in groups(list(resources), LOCKS):
            for resource in group:
                self._mine.pop(resource, None)
            await self._give_back(args=[self._node, *group])
            await self._client.publish(CHANNEL, " ".join(group))

    async def part(self) -> None:
        self._parts = True
        await self._client.delete(f"node:{self._node}")
        await self._client.publish(CHANNEL, "")

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await self._client.aclose()

    async def _keep(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            with contextlib.suppress(RedisError, OSError):
                await self._renew()

    async def _renew(self) -> None:
        began_s = time.monotonic()
        kept = True
        for group in groups(list(self._mine), LOCKS):
            still = [resource for resource in group if resource in self._mine]
            kept &= await self._prolong(args=[self._node, self._ttl_ms, *still]) == len(still)
        if not self._parts:
            await self._client.set(f"node:{self._node}", "", px=self._ttl_ms)
        # A lock that was not renewed has expired. The others are released when the lease ends.
        if kept:
            self.valid_until = began_s + self._ttl_s * (1 - MARGIN)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            with contextlib.suppress(RedisError, OSError):
                await self._check()

    async def _check(self) -> None:
        there = await self._client.mget([f"node:{name}" for name in self._names])
        nodes = frozenset(name for name, value in zip(self._names, there, strict=True) if value is not None)
        if nodes != self.nodes:
            # The locks of a dead node expire about now; later if it died in the middle of a renewal.
            for delay_s in (self._ttl_s / RENEWALS_PER_TTL, self._ttl_s) if self.nodes - nodes else ():
                asyncio.get_running_loop().call_later(delay_s, self._retry)
            self.nodes = nodes
            self._retry()

    def _retry(self) -> None:
        self._others.clear()
        self.changed.set()

    async def _listen(self, news: object) -> None:
        async for message in news.listen():  # type: ignore[attr-defined]
            if message["type"] == "message":
                self._others.difference_update(message["data"].split())
                await self._check() if not message["data"] else self.changed.set()
