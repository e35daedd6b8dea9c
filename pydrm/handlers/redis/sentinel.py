"""
`find_primary`: asks Redis Sentinel for the current primary of a service.

redis-py sends the query and checks the primary's state, over connections that a hold guards. All Sentinels are asked at
once, so that an unreachable one causes no delay, and one that has missed a failover is outvoted.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import attrs
from redis.asyncio import ConnectionPool, Redis
from redis.asyncio.sentinel import MasterNotFoundError, Sentinel
from redis.exceptions import RedisError

from pydrm.agent.handles.hold import Hold
from pydrm.errors import Fenced
from pydrm.handlers.redis.connection import GuardedConnection
from pydrm.handlers.redis.server import ConnectionLost, RedisAddress, Sentinels

TIMEOUT_S = 3.0


async def find_primary(address: RedisAddress, sentinels: Sentinels, hold: Hold, *, shared: bool) -> tuple[str, int]:
    """
    Return the host and port that most Sentinels name.

    Raises:
        ConnectionLost: No Sentinel named a healthy primary.
        Fenced: The hold has ended.
    """
    login = attrs.evolve(address, database=0, username=sentinels.username, password=sentinels.password, sentinels=None)
    queries = [
        asyncio.create_task(_ask(attrs.evolve(login, host=host, port=port), sentinels.service, hold, shared))
        for host, port in sentinels.servers
    ]
    votes: Counter[tuple[str, int]] = Counter()
    failures = []
    try:
        for query in asyncio.as_completed(queries):
            try:
                primary = await query
            except ConnectionLost as error:
                failures.append(str(error))
                continue
            votes[primary] += 1
            if votes[primary] * 2 > len(queries):
                break
    finally:
        for task in queries:
            task.cancel()
        await asyncio.gather(*queries, return_exceptions=True)
    if not votes:
        raise ConnectionLost(f"no primary of {sentinels.service!r} was found: {'; '.join(sorted(failures))}")
    # A tie must not depend on who replies first, or connections would keep switching.
    return max(votes, key=lambda primary: (votes[primary], primary))


async def _ask(sentinel: RedisAddress, service: str, hold: Hold, shared: bool) -> tuple[str, int]:
    timeout_s = sentinel.connect_timeout_s or TIMEOUT_S
    connection = GuardedConnection(sentinel, hold, timeout_s=timeout_s, shared=shared)
    try:
        async with asyncio.timeout(timeout_s):
            # Connect first, because `discover_master` hides the cause of a failure.
            await connection.connect()  # type: ignore[no-untyped-call]
            discovery = Sentinel([])
            discovery.sentinels = [Redis(connection_pool=_Pool(connection))]
            host, port = await discovery.discover_master(service)
            return str(host), int(port)
    except MasterNotFoundError:
        problem = "it names no healthy primary for this service"
    except (RedisError, OSError) as error:
        problem = str(error) or "timed out"
    except Fenced:
        raise
    except Exception as error:  # noqa: BLE001 (untrusted input, which redis-py parses without checks)
        problem = f"malformed reply ({type(error).__name__})"
    finally:
        await connection.abort()
    raise ConnectionLost(f"Sentinel {sentinel.host}:{sentinel.port}: {problem}")


class _Pool(ConnectionPool):
    """A pool of one given connection, so that redis-py opens none of its own."""

    def __init__(self, connection: GuardedConnection) -> None:
        super().__init__(protocol=2)
        self._connection = connection

    def make_connection(self) -> Any:
        return self._connection
