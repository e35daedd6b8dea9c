"""
`EtcdLeases`: a key for each node and for each resource that is held, all under the lease of their node.

When a node dies, its lease expires and etcd deletes its keys. All others watch the keys.
"""

import asyncio
import contextlib
import time
from collections.abc import Collection, Sequence

import aetcd

from benchmarks.peers.registry import MARGIN, RENEWALS_PER_TTL, batched, spawn

__all__ = ["EtcdLeases"]

NODES, HELD = b"peers/node/", b"peers/held/"
# etcd allows 128 operations in one transaction.
BATCH_SIZE = 100
RETRY_S = 0.1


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
        await self._grant_lease()
        known = await self._client.get_prefix(b"peers/")
        for pair in known:
            self._record(pair.key, exists=True)
        events = await self._client.watch_prefix(b"peers/", start_revision=known.header.revision + 1)
        self._tasks = [spawn(self._watch(events)), spawn(self._renew())]

    async def rejoin(self) -> None:
        while True:
            # Revoking the old lease deletes its keys.
            with contextlib.suppress(aetcd.ClientError):
                await self._lease.revoke()
            with contextlib.suppress(aetcd.ClientError):
                await self._grant_lease()
                return
            await asyncio.sleep(RETRY_S)

    async def _grant_lease(self) -> None:
        started_s = time.monotonic()
        self._lease = await self._client.lease(self._ttl_s)
        await self._client.put(NODES + self._node.encode(), b"", lease=self._lease)
        self._renewed(started_s)

    async def claim(self, resources: Collection[str]) -> list[str]:
        free = [resource for resource in resources if resource not in self._held]
        claimed: list[str] = []
        nodes = self.nodes
        for batch in batched(free, BATCH_SIZE):
            # Otherwise the first node to start takes all resources, and has to release two thirds.
            if self.nodes != nodes:
                break
            if await self._claim(batch):
                claimed += batch
            else:  # one of them is held; the watch will report which
                self.changed.set()
        return claimed

    async def _claim(self, resources: Sequence[str]) -> bool:
        txn = self._client.transactions
        keys = [HELD + resource.encode() for resource in resources]
        try:
            done, _ = await self._client.transaction(
                compare=[txn.create(key) == 0 for key in keys],
                success=[txn.put(key, self._node.encode(), self._lease) for key in keys],
                failure=[],
            )
        except aetcd.ClientError as error:
            if "lease not found" not in str(error):
                raise
            return False  # the holder joins again, with a new lease
        return bool(done)

    async def release(self, resources: Collection[str]) -> None:
        txn = self._client.transactions
        for batch in batched(list(resources), BATCH_SIZE):
            deletes = [txn.delete(HELD + resource.encode()) for resource in batch]
            await self._client.transaction(compare=[], success=deletes, failure=[])

    async def deregister(self) -> None:
        await self._client.delete(NODES + self._node.encode())

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await self._lease.revoke()
        await self._client.close()

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            started_s = time.monotonic()
            with contextlib.suppress(aetcd.ClientError):
                if (await self._lease.refresh()).TTL > 0:
                    self._renewed(started_s)

    def _renewed(self, started_s: float) -> None:
        self.valid_until = started_s + self._ttl_s * (1 - MARGIN)

    async def _watch(self, events: aetcd.Watch) -> None:
        async for event in events:
            self._record(event.kv.key, exists=event.kind == aetcd.EventKind.PUT)

    def _record(self, key: bytes, *, exists: bool) -> None:
        if key.startswith(NODES):
            name = {key.removeprefix(NODES).decode()}
            self.nodes = self.nodes | name if exists else self.nodes - name
            self.changed.set()
        elif exists:
            self._held.add(key.removeprefix(HELD).decode())
        else:
            self._held.discard(key.removeprefix(HELD).decode())
            self.changed.set()
