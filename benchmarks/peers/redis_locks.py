"""
`RedisLocks`: a key with a TTL for each node and each held resource, renewed by its node.

Scripts change hundreds of locks per request. A node publishes its releases, and a dead node's locks expire.
"""

import asyncio
import contextlib
import time
from collections.abc import Collection

from redis.asyncio import Redis
from redis.exceptions import RedisError

from benchmarks.peers.registry import MARGIN, RENEWALS_PER_TTL, batched, spawn

__all__ = ["RedisLocks"]

CHANNEL = "peers"
# Redis does nothing else while a script runs.
BATCH_SIZE = 500
CHECK_INTERVAL_S = 0.1

CLAIM = """
local claimed = {}
for i = 3, #ARGV do
    if redis.call("SET", "held:" .. ARGV[i], ARGV[1], "NX", "PX", ARGV[2]) then
        claimed[#claimed + 1] = ARGV[i]
    end
end
return claimed
"""
EXTEND = """
local kept = 0
for i = 3, #ARGV do
    local key = "held:" .. ARGV[i]
    if redis.call("GET", key) == ARGV[1] then
        kept = kept + redis.call("PEXPIRE", key, ARGV[2])
    end
end
return kept
"""
RELEASE = """
for i = 2, #ARGV do
    local key = "held:" .. ARGV[i]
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
        self._extend = self._client.register_script(EXTEND)
        self._release = self._client.register_script(RELEASE)
        self._owned: dict[str, None] = {}
        self._held_elsewhere: set[str] = set()  # held by another node at the last attempt
        self._is_deregistered = False
        self._tasks: list[asyncio.Task[None]] = []

    async def join(self) -> None:
        subscriber = self._client.pubsub()
        await subscriber.subscribe(CHANNEL)
        await self._renew()
        await self._client.publish(CHANNEL, "")
        await self._check()
        self._tasks = [spawn(task) for task in (self._keep_alive(), self._watch(), self._listen(subscriber))]

    async def rejoin(self) -> None:
        while True:
            with contextlib.suppress(RedisError, OSError):
                await self.release(list(self._owned))
                await self._renew()
                return
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def claim(self, resources: Collection[str]) -> list[str]:
        claimed: list[str] = []
        for batch in batched([resource for resource in resources if resource not in self._held_elsewhere], BATCH_SIZE):
            owned = await self._claim(args=[self._node, self._ttl_ms, *batch])
            self._owned.update(dict.fromkeys(owned))
            self._held_elsewhere.update(set(batch) - set(owned))
            claimed += owned
        return claimed

    async def release(self, resources: Collection[str]) -> None:
        for batch in batched(list(resources), BATCH_SIZE):
            for resource in batch:
                self._owned.pop(resource, None)
            await self._release(args=[self._node, *batch])
            await self._client.publish(CHANNEL, " ".join(batch))

    async def deregister(self) -> None:
        self._is_deregistered = True
        await self._client.delete(f"node:{self._node}")
        await self._client.publish(CHANNEL, "")

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await self._client.aclose()

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            with contextlib.suppress(RedisError, OSError):
                await self._renew()

    async def _renew(self) -> None:
        started_s = time.monotonic()
        kept = True
        for batch in batched(list(self._owned), BATCH_SIZE):
            still = [resource for resource in batch if resource in self._owned]
            kept &= await self._extend(args=[self._node, self._ttl_ms, *still]) == len(still)
        if not self._is_deregistered:
            await self._client.set(f"node:{self._node}", "", px=self._ttl_ms)
        # A lock that was not renewed has expired. The others are released when the lease ends.
        if kept:
            self.valid_until = started_s + self._ttl_s * (1 - MARGIN)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            with contextlib.suppress(RedisError, OSError):
                await self._check()

    async def _check(self) -> None:
        values = await self._client.mget([f"node:{name}" for name in self._names])
        nodes = frozenset(name for name, value in zip(self._names, values, strict=True) if value is not None)
        if nodes != self.nodes:
            # The locks of a dead node expire about now; later if it died in the middle of a renewal.
            for delay_s in (self._ttl_s / RENEWALS_PER_TTL, self._ttl_s) if self.nodes - nodes else ():
                asyncio.get_running_loop().call_later(delay_s, self._retry)
            self.nodes = nodes
            self._retry()

    def _retry(self) -> None:
        self._held_elsewhere.clear()
        self.changed.set()

    async def _listen(self, subscriber: object) -> None:
        async for message in subscriber.listen():  # type: ignore[attr-defined]
            if message["type"] == "message":
                self._held_elsewhere.difference_update(message["data"].split())
                await self._check() if not message["data"] else self.changed.set()
