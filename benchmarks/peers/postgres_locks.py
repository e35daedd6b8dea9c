"""
`PostgresLocks`: a session-level advisory lock for each node and for each resource that is held.

PostgreSQL releases the locks when the session ends. Each node blocks on the locks of the other nodes, so it learns of
an exit at once. Joins and released resources are announced with NOTIFY.

The server gives up on a silent client after the lease, by TCP keepalives. The client sends heartbeats and closes its
resources earlier than that, or as soon as a connection fails. It then joins again with a new session.
"""

import asyncio
import time
from collections.abc import Collection, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from psycopg import AsyncConnection, OperationalError

from benchmarks.peers.registry import MARGIN, RENEWALS_PER_TTL, batched, spawn

__all__ = ["PostgresLocks"]

# The payload of a NOTIFY is limited to 8,000 bytes.
BATCH_SIZE = 500
# An ending session releases its locks in no particular order, so the first attempt may be too early.
RETRIES_S = (0.01, 0.05, 0.5)
RECONNECT_S = 0.1

NODE, RESOURCE = "1, hashtext(%s)", "hashtextextended(id, 0)"


class PostgresLocks:
    def __init__(self, node: str, nodes: Collection[str], port: int, ttl_s: float) -> None:
        """*nodes*: the names of all possible nodes."""
        self.nodes: frozenset[str] = frozenset()
        self.valid_until = 0.0
        self.changed = asyncio.Event()
        self._node = node
        self._port = port
        self._ttl_s = ttl_s
        self._joined = {name: asyncio.Event() for name in nodes if name != node}
        self._tried: set[str] = set()  # not tried again until they are released or the nodes change
        self._connections: list[AsyncConnection[Any]] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def join(self) -> None:
        self._session, subscriber, *waiters = await asyncio.gather(
            *(self._connect() for _ in range(2 + len(self._joined)))
        )
        await subscriber.execute("LISTEN peers")
        await self._session.execute(f"SELECT pg_advisory_lock({NODE})", [self._node])
        await self._session.execute("NOTIFY peers")
        self.nodes = frozenset([self._node, *[name for name in self._joined if await _is_up(self._session, name)]])
        await self._heartbeat()
        work = [self._keep_alive(), self._listen(subscriber), *map(self._watch, self._joined, waiters, strict=True)]
        self._tasks = [spawn(self._until_lost(one)) for one in work]

    async def rejoin(self) -> None:
        while True:
            await self.close()
            self._tried.clear()
            with suppress(OperationalError):
                return await self.join()
            await asyncio.sleep(RECONNECT_S)

    async def claim(self, resources: Collection[str]) -> list[str]:
        claimed: list[str] = []
        nodes = self.nodes
        with self._using_session() as session:
            for batch in batched([resource for resource in resources if resource not in self._tried], BATCH_SIZE):
                # Otherwise the first node to start takes all resources, and has to release two thirds.
                if self.nodes != nodes or not self._is_active(session):
                    break
                self._tried.update(batch)
                query = f"SELECT id FROM unnest(%s::text[]) AS id WHERE pg_try_advisory_lock({RESOURCE})"
                claimed += [name for (name,) in await (await session.execute(query, [batch])).fetchall()]
        return claimed if self._is_active(session) else []

    async def release(self, resources: Collection[str]) -> None:
        query = f"SELECT count(pg_advisory_unlock({RESOURCE})), pg_notify('peers', %s) FROM unnest(%s::text[]) id"
        with self._using_session() as session:
            for batch in batched(list(resources), BATCH_SIZE):
                await session.execute(query, [" ".join(batch), batch])

    async def deregister(self) -> None:
        with self._using_session() as session:
            await session.execute(f"SELECT pg_advisory_unlock({NODE})", [self._node])

    async def close(self) -> None:
        self._expire()
        await asyncio.wait(self._tasks)
        while self._connections:
            await self._connections.pop().close()

    @contextmanager
    def _using_session(self) -> Iterator[AsyncConnection[Any]]:
        """Yield the session. If a query fails, all its locks count as lost."""
        session = self._session
        try:
            yield session
        except OperationalError:
            if self._is_active(session):
                self._expire()

    def _is_active(self, session: AsyncConnection[Any]) -> bool:
        return session is self._session and self.valid_until > 0

    def _expire(self) -> None:
        self.valid_until = 0.0
        self.changed.set()
        for task in self._tasks:
            task.cancel()

    async def _until_lost(self, work: Coroutine[Any, Any, None]) -> None:
        with self._using_session():
            await work

    async def _connect(self) -> AsyncConnection[Any]:
        ttl_ms = int(1000 * self._ttl_s)
        on_server = f"tcp_keepalives_idle=1 tcp_keepalives_interval=1 tcp_user_timeout={ttl_ms} synchronous_commit=off"
        connection = await AsyncConnection.connect(
            f"host=127.0.0.1 port={self._port} user=postgres sslmode=disable gssencmode=disable "
            f"keepalives_idle=1 keepalives_interval=1 tcp_user_timeout={ttl_ms}",
            options=" ".join(f"-c {setting}" for setting in on_server.split()),
            autocommit=True,
        )
        self._connections.append(connection)
        return connection

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            await self._heartbeat()

    async def _heartbeat(self) -> None:
        started_s = time.monotonic()
        await self._session.execute("SELECT 1")
        self.valid_until = started_s + self._ttl_s * (1 - MARGIN)

    async def _listen(self, subscriber: AsyncConnection[Any]) -> None:
        async for notice in subscriber.notifies():
            if notice.payload:
                self._tried.difference_update(notice.payload.split())
                self.changed.set()
            else:
                for joined in self._joined.values():
                    joined.set()

    async def _watch(self, name: str, waiter: AsyncConnection[Any]) -> None:
        while True:
            self._joined[name].clear()
            if await _is_up(waiter, name):
                self.nodes |= {name}
                self._retry()
                await waiter.execute(f"SELECT pg_advisory_xact_lock_shared({NODE})", [name])
                for delay_s in RETRIES_S:
                    asyncio.get_running_loop().call_later(delay_s, self._retry)
            self.nodes -= {name}
            self._retry()
            await self._joined[name].wait()

    def _retry(self) -> None:
        self._tried.clear()
        self.changed.set()


async def _is_up(connection: AsyncConnection[Any], node: str) -> bool:
    result = await connection.execute(f"SELECT pg_try_advisory_xact_lock_shared({NODE})", [node])
    return await result.fetchone() == (False,)
