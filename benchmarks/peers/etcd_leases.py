"""
`EtcdLeases`: a key for each node and for each resource that is held, all under the lease of their node.

When a node dies, its lease ends and its keys go. All others watch the keys.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Collection, Sequence

import aetcd

from peers.registry import MARGIN, RENEWALS_PER_TTL, groups, spawn

__all__ = ["EtcdLeases"]

NODES, HELD = b"peers/node/", b"peers/held/"
# etcd takes 128 operations in one transaction.
OPERATIONS = 100
AGAIN_S = 0.1


class EtcdLeases:
    def __init__(self, node: str, port: int, ttl_s: float) -> None:
        self.nodes: frozenset[str] = frozenset()
        self.valid_until = 0.0
        self.changed = asyncio.Event()
        self._node = node
        self._ttl_s = int(ttl_s)
        self._client = aetcd.Client(port=port, timeout=ttl_s)
        self._held: set[str] = set()  # by any node
        self._tasks: list[asyncio.Task[None]] = []

    async def join(self) -> None:
        await self._client.connect()
        await self._begin_lease()
        known = await self._client.get_prefix(b"peers/")
        for pair in known:
            self._record(pair.key, there=True)
        events = await self._client.watch_prefix(b"peers/", start_revision=known.header.revision + 1)
        self._tasks = [spawn(self._watch(events)), spawn(self._renew())]

    async def rejoin(self) -> None:
        while True:
            # Revoking the old lease deletes its keys.
            with contextlib.suppress(aetcd.ClientError):
                await self._lease.revoke()
            with contextlib.suppress(aetcd.ClientError):
                await self._begin_lease()
                return
            await asyncio.sleep(AGAIN_S)

    async def _begin_lease(self) -> None:
        began_s = time.monotonic()
        self._lease = await self._client.lease(self._ttl_s)
        await self._client.put(NODES + self._node.encode(), b"", lease=self._lease)
        self._renewed(began_s)

    async def claim(self, resources: Collection[str]) -> list[str]:
        free = [resource for resource in resources if resource not in self._held]
        claimed: list[str] = []
        nodes = self.nodes
        for group in groups(free, OPERATIONS):
            # Otherwise the first node to start takes all resources, and has to give two thirds back.
            if self.nodes != nodes:
                break
            if await self._claim(group):
                claimed += group
            else:  # one of them is held; the watch soon names it
                self.changed.set()
        return claimed

    async def _claim(self, resources: Sequence[str]) -> bool:
        act = self._client.transactions
        keys = [HELD + resource.encode() for resource in resources]
        try:
            done, _ = await self._client.transaction(
                compare=[act.create(key) == 0 for key in keys],
                success=[act.put(key, self._node.encode(), self._lease) for key in keys],
                failure=[],
            )
        except aetcd.ClientError as error:
            if "lease not found" not in str(error):
                raise
            return False  # the holder joins again, with a new lease
        return bool(done)

    async def give_back(self, resources: Collection[str]) -> None:
        act = self._client.transactions
        for group in groups(list(resources), OPERATIONS):
            deletes = [act.delete(HELD + resource.encode()) for resource in group]
            await self._client.transaction(compare=[], success=deletes, failure=[])

    async def part(self) -> None:
        await self._client.delete(NODES + self._node.encode())

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await self._lease.revoke()
        await self._client.close()

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            began_s = time.monotonic()
            with contextlib.suppress(aetcd.ClientError):
                if (await self._lease.refresh()).TTL > 0:
                    self._renewed(began_s)

    def _renewed(self, began_s: float) -> None:
        self.valid_until = began_s + self._ttl_s * (1 - MARGIN)

    async def _watch(self, events: aetcd.Watch) -> None:
        async for event in events:
            self._record(event.kv.key, there=event.kind == aetcd.EventKind.PUT)

    def _record(self, key: bytes, *, there: bool) -> None:
        if key.startswith(NODES):
            name = {key.removeprefix(NODES).decode()}
            self.nodes = self.nodes | name if there else self.nodes - name
            self.changed.set()
        elif there:
            self._held.add(key.removeprefix(HELD).decode())
        else:
            self._held.discard(key.removeprefix(HELD).decode())
            self.changed.set()
