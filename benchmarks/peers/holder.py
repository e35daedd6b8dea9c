"""
`Holder`: a process that holds its share of the resources as websockets, coordinated by a `Registry`.

Resources are assigned to live nodes by rendezvous hashing: the node with the highest hash of node and resource wins.
All nodes agree without communicating, shares are about equal, and only the resources of a joining or leaving node move.
"""

import asyncio
import contextlib
import signal
import ssl
import time
from collections.abc import Sequence
from hashlib import blake2b

from websockets.asyncio.client import ClientConnection, connect

from benchmarks.peers.registry import Registry, spawn

__all__ = ["Holder"]

# The same values as in pydrm.
CLOSE_TIMEOUT_S = 0.25
RECHECK_S = 0.5
RECONNECT_S = 0.1


class Holder:
    """*url* is a template with {id} and {node}. *concurrency* limits opens and closes separately."""

    def __init__(
        self, node: str, url: str, resources: Sequence[str], registry: Registry, *, ca: str | None, concurrency: int
    ) -> None:
        self._tls = ssl.create_default_context(cafile=ca) if ca else None
        self._node = node
        self._url = url
        self._resources = resources
        self._registry = registry
        self._held: dict[str, asyncio.Task[None]] = {}
        self._open: dict[str, ClientConnection] = {}
        self._closed: list[str] = []
        self._opening = asyncio.Semaphore(concurrency)
        self._closing = asyncio.Semaphore(concurrency)
        self._any_closed = asyncio.Event()
        self._released = asyncio.Event()
        self._expired = asyncio.Event()
        self._leaving: dict[str, asyncio.Task[None]] = {}
        self._is_stopping = False

    async def run(self) -> None:
        """Hold until SIGTERM, then hand everything over. SIGUSR1: close and open each connection once."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, self._stop)
        tasks = [spawn(self._release_closed())]
        loop.add_signal_handler(signal.SIGUSR1, lambda: tasks.append(spawn(self._reconnect_all())))
        await self._registry.join()
        tasks.append(spawn(self._fence_at_expiry()))
        nodes: frozenset[str] = frozenset()
        owned: frozenset[str] = frozenset()
        while not self._is_stopping:
            if not self._registry.valid_until:
                self._expired.set()
            if self._registry.nodes != nodes:
                nodes = self._registry.nodes
                owned = frozenset(name for name in self._resources if self._owner(name, nodes) == self._node)
            await self._rebalance(owned)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._registry.changed.wait(), RECHECK_S)
            self._registry.changed.clear()
        await self._registry.deregister()
        await self._rebalance(frozenset())
        while self._leaving:
            self._released.clear()
            await self._released.wait()
        for task in tasks:
            task.cancel()
        await self._registry.close()

    def _stop(self) -> None:
        self._is_stopping = True
        self._registry.changed.set()

    def _owner(self, resource: str, nodes: frozenset[str]) -> str:
        return max(nodes, key=lambda node: blake2b(f"{node} {resource}".encode(), digest_size=8).digest(), default="")

    async def _rebalance(self, owned: frozenset[str]) -> None:
        """Open the unclaimed resources in *owned*, and release those not in *owned*."""
        for resource in [resource for resource in self._held if resource not in owned]:
            if resource not in self._leaving:
                self._leaving[resource] = spawn(self._hand_over(resource))
        missing = [resource for resource in owned if resource not in self._held]
        for resource in await self._registry.claim(missing) if missing else ():
            self._held[resource] = spawn(self._hold(resource))

    async def _hold(self, resource: str) -> None:
        while True:
            with contextlib.suppress(Exception):
                async with self._opening:
                    self._open[resource] = await connect(
                        self._url.format(id=resource, node=self._node, token=0),
                        ssl=self._tls,
                        compression=None,
                        proxy=None,
                        max_queue=16,
                        write_limit=0,
                        ping_interval=None,
                        close_timeout=CLOSE_TIMEOUT_S,
                    )
                async with self._open[resource] as connection:
                    async for _ in connection:
                        pass
                continue
            await asyncio.sleep(RECONNECT_S)

    async def _hand_over(self, resource: str) -> None:
        async with self._closing:
            task = self._held.pop(resource, None)
            if task is None:  # the lease has expired
                del self._leaving[resource]
                self._released.set()
                return
            task.cancel()
            await asyncio.wait([task])
        self._open.pop(resource, None)
        self._closed.append(resource)
        self._any_closed.set()

    async def _release_closed(self) -> None:
        """Release all resources that were closed while the last request was in flight."""
        while True:
            await self._any_closed.wait()
            self._any_closed.clear()
            closed, self._closed = self._closed, []
            await self._registry.release(closed)
            for resource in closed:
                del self._leaving[resource]
            self._released.set()

    async def _fence_at_expiry(self) -> None:
        """Force-close everything at lease expiry, because another node may open it at any moment."""
        while True:
            left_s = self._registry.valid_until - time.monotonic()
            if self._registry.valid_until and (left_s > 0 or not self._held):
                self._expired.clear()
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._expired.wait(), max(min(left_s, 1.0), 0.01))
                continue
            for connection in self._open.values():
                connection.transport.abort()
            for task in self._held.values():
                task.cancel()
            self._held.clear()
            self._open.clear()
            await self._registry.rejoin()
            self._registry.changed.set()

    async def _reconnect_all(self) -> None:
        async def reconnect(connection: ClientConnection) -> None:
            async with self._closing:
                await connection.close()

        await asyncio.gather(*map(reconnect, list(self._open.values())))
