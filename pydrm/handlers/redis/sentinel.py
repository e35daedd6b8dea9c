"""
`find_primary`: asks Redis Sentinel for the current primary of a service. `Follower` reports when it changes.

The query is that of the Sentinel client spec, over connections that a hold guards. All Sentinels are asked at once, so
that an unreachable one causes no delay, and one that has missed a failover is outvoted.
"""

import asyncio
import contextvars
from collections import Counter
from collections.abc import Callable

import attrs
from redis.exceptions import AuthenticationError, RedisError

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.errors import Fenced
from pydrm.handlers.redis.connection import GuardedConnection
from pydrm.handlers.redis.server import ConnectionLost, RedisAddress, Sentinels
from pydrm.system.clock import SystemClock
from pydrm.system.tasks import create_lazy_task

TIMEOUT_S = 3.0

# How often the Sentinels are asked whether the primary has changed.
FOLLOW_S = 5.0


async def find_primary(
    address: RedisAddress, sentinels: Sentinels, context: HoldContext, *, shared: bool
) -> tuple[tuple[str, int], int]:
    """
    Return the host and port that most Sentinels name, and the Unix time of the query in milliseconds.

    The time is 0 unless they are a majority, because a minority may be cut off together with a former primary.

    Raises:
        ConnectionLost: No Sentinel named a primary.
        Fenced: The hold has ended.
    """
    requested_ms = round(SystemClock().wall() * 1000)
    login = attrs.evolve(address, database=0, username=sentinels.username, password=sentinels.password, sentinels=None)
    queries = [
        asyncio.create_task(_query(attrs.evolve(login, host=host, port=port), sentinels.service, context, shared))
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
    primary = max(votes, key=lambda primary: (votes[primary], primary))
    return primary, requested_ms if votes[primary] * 2 > len(queries) else 0


class Follower:
    """
    Calls *on_change* with the reason once the server at *address* is no longer the primary. Always call `stop`.

    The followers of one service on a node share one periodic check, whatever their databases and Redis credentials.

    Args:
        current_hold: Returns a hold that uses the server, to guard the connections to the Sentinels.

    Attributes:
        confirmed_ms: The Unix time of the last check in which a majority named this server, or 0.
    """

    def __init__(
        self,
        address: RedisAddress,
        node: str,
        current_hold: Callable[[], HoldContext | None],
        on_change: Callable[[str], None],
    ) -> None:
        self.primary = (address.host, address.port)
        self.confirmed_ms = 0
        self.current_hold = current_hold
        self.on_change = on_change
        group = attrs.evolve(
            address, host="", port=0, database=0, username="", password="", client_name="", reply_timeout_s=0.0
        )
        self._key = (asyncio.get_running_loop(), node, group)
        if self._key not in _checks:
            _checks[self._key] = _Check(group)
        _checks[self._key].followers.add(self)

    async def stop(self) -> None:
        """Stop following; the last follower ends the check. Call it once."""
        check = _checks[self._key]
        check.followers.remove(self)
        if not check.followers:
            del _checks[self._key]
            check.task.cancel()
            await asyncio.wait([check.task])


class _Check:
    """The task that asks one group of Sentinels for its primary, for all its followers on a node."""

    def __init__(self, group: RedisAddress) -> None:
        self.followers: set[Follower] = set()
        # The task outlives the handler that starts it, so it must not inherit that handler's context.
        self.task = create_lazy_task(self._run(group), name="pydrm sentinel", context=contextvars.Context())

    async def _run(self, group: RedisAddress) -> None:
        assert group.sentinels is not None
        while True:
            await asyncio.sleep(FOLLOW_S)
            # A follower that connects during the query may know a newer primary than the reply.
            followers = set(self.followers)
            holds = (follower.current_hold() for follower in followers)
            context = next((one for one in holds if one is not None and one.lease.valid), None)
            if context is None:
                continue
            try:
                primary, confirmed_ms = await find_primary(group, group.sentinels, context, shared=True)
            except ConnectionLost, Fenced:
                continue  # the primary works without its Sentinels
            finally:
                # An unreachable Sentinel does not mean that this node cannot reach the resource.
                context.attempts.connected()
            for follower in followers & self.followers:
                if follower.primary != primary:
                    follower.on_change(f"the primary of {group.sentinels.service!r} is now {primary[0]}:{primary[1]}")
                elif confirmed_ms:
                    follower.confirmed_ms = confirmed_ms


# By event loop, node and Sentinel group. An entry only exists while it has followers.
_checks: dict[tuple[asyncio.AbstractEventLoop, str, RedisAddress], _Check] = {}


async def _query(sentinel: RedisAddress, service: str, context: HoldContext, shared: bool) -> tuple[str, int]:
    timeout_s = sentinel.connect_timeout_s or TIMEOUT_S
    connection = GuardedConnection(sentinel, context, timeout_s=timeout_s, shared=shared)
    try:
        async with asyncio.timeout(timeout_s):
            await connection.connect()  # type: ignore[no-untyped-call]
            await connection.send_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", service)
            if (reply := await connection.read_response()) is not None:
                host, port = reply
                return host.decode(), int(port)
        problem = "it does not know this service"
    except AuthenticationError as error:
        problem = f"{str(error).rstrip('.')}; check the URL options sentinel_username and sentinel_password"
    except (RedisError, OSError) as error:
        problem = str(error) or "timed out"
    except Fenced:
        raise
    except Exception as error:  # noqa: BLE001 (untrusted input, which redis-py parses without checks)
        problem = f"malformed reply ({type(error).__name__})"
    finally:
        await connection.abort()
    raise ConnectionLost(f"Sentinel {sentinel.host}:{sentinel.port}: {problem}")
