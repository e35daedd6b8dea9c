"""
`RedisLink`: one connection to a Redis server. Commands are sent at once, replies are read one by one.

This is the only module that imports redis (extra "redis"). It uses that package's connection and parser, but not its
pools, retries or subscriptions, because the agent schedules and reports reconnects.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from typing import Any

from redis.asyncio.connection import Connection, SSLConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AskError, AuthenticationError, MovedError, RedisError, ResponseError

from pydrm.agent.handles.hold import Hold
from pydrm.handlers.net.abort import abort
from pydrm.handlers.net.dial import dial
from pydrm.handlers.net.libraries import require_methods
from pydrm.handlers.redis.server import CommandRefused, ConnectionLost, Moved, RedisAddress

# Without the override of `_connect`, redis would open a socket that no hold guards.
require_methods(Connection, "_connect", "_connection_arguments")

# Part of the error that a server sends when it has reached `maxclients`.
_FULL = "max number of clients"
_UNREAD_MAX = 256

Dialled = Callable[[str, int], Awaitable[socket.socket]]


class RedisLink:
    def __init__(self, connection: _GuardedConnection) -> None:
        self._connection = connection

    @classmethod
    async def open(cls, address: RedisAddress, *, hold: Hold, timeout_s: float, shared: bool = False) -> RedisLink:
        """
        Connect and authenticate. *hold* guards the socket, or shares it with other holds of this node.

        Raises:
            ConnectionLost: The server could not be reached within *timeout_s*.
            CommandRefused: The server rejected the credentials or the database.
            Fenced: The hold has ended.
        """
        make = _GuardedTlsConnection if address.secure else _GuardedConnection
        connection = make(
            host=address.host,
            port=address.port,
            db=address.database,
            username=address.username or None,
            password=address.password or None,
            protocol=2,
            retry=Retry(NoBackoff(), 0),
            socket_timeout=timeout_s,
        )
        connection.hold, connection.shared, connection.timeout_s = hold, shared, timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                await connection.connect()  # type: ignore[no-untyped-call]
        except BaseException as error:
            await _disconnect(connection)
            if isinstance(error, (AuthenticationError, ResponseError)):
                raise CommandRefused(f"{address}: {error}") from error
            if isinstance(error, (RedisError, OSError)):
                lost = ConnectionLost(f"{address} cannot be reached: {str(error) or 'timed out'}")
                # If the server closed the connection during a write, its error is only in `last_received`.
                if _FULL in f"{error} {connection.last_received}":
                    # Start a cooldown: each attempt uses up a connection, and other resources would fail too.
                    lost.delay = hold.refused(str(lost))
                raise lost from error
            raise
        return cls(connection)

    def send(self, *words: str | bytes | int) -> None:
        """Send one command, without waiting until the server has read it."""
        writer = self._connection.writer
        assert writer is not None
        writer.write(b"".join(self._connection.pack_command(*words)))

    async def read(self, timeout_s: float | None = None) -> Any:
        """
        Return the next reply or message, made of bytes, integers, lists and None.

        Raises:
            CommandRefused: The reply is an error. It is Moved if another node of a Redis cluster has the key.
            ConnectionLost: The connection is lost, or there was no reply in time. Then nothing more can be read.
        """
        try:
            async with asyncio.timeout(timeout_s):
                return await self._connection.read_response(disable_decoding=True, timeout=float("inf"))
        except MovedError as error:
            raise Moved(error.host, error.port) from error
        except AskError as error:
            raise CommandRefused(f"the key is being moved to another node of the Redis cluster, {error}") from error
        except ResponseError as error:
            raise CommandRefused(str(error)) from error
        except TimeoutError:
            raise ConnectionLost(f"no reply within {timeout_s:g} s") from None
        except (RedisError, OSError) as error:
            raise ConnectionLost(f"connection lost: {error}") from error

    async def ask(self, *words: str | bytes | int, timeout_s: float) -> Any:
        """Send a command and return its reply. No other command may be pending. Raises the same errors as `read`."""
        self.send(*words)
        return await self.read(timeout_s)

    async def close(self) -> None:
        """Close the connection immediately. Idempotent."""
        await _disconnect(self._connection)


class _Protocol(asyncio.StreamReaderProtocol):
    """
    A stream protocol that keeps the last data received before a connection reset.

    A server that rejects a connection sends an error and closes it. If a write fails in the meantime, asyncio closes
    the connection without reading that error.
    """

    def __init__(self, reader: asyncio.StreamReader, sock: socket.socket) -> None:
        super().__init__(reader)
        self._sock = sock
        self.last_received = b""

    def data_received(self, data: bytes) -> None:
        self.last_received = data[:_UNREAD_MAX]
        super().data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        with contextlib.suppress(OSError):
            self.last_received = self._sock.recv(_UNREAD_MAX, socket.MSG_DONTWAIT) or self.last_received
        super().connection_lost(exc)


class _GuardedConnection(Connection):
    """A redis-py connection opened with `dial`, so that its socket is guarded before it connects."""

    hold: Hold
    shared = False
    timeout_s: float = 0.0
    writer: asyncio.StreamWriter | None = None
    stream: _Protocol | None = None

    async def _connect(self) -> None:
        options = dict(self._connection_arguments())
        host, port = options.pop("host"), options.pop("port")
        if options.get("ssl"):
            options["server_hostname"] = host
        sock = await dial(self.hold, host, port, timeout_s=self.timeout_s, shared=self.shared)
        try:
            # As `asyncio.open_connection` does, with another protocol.
            loop = asyncio.get_running_loop()
            reader = asyncio.StreamReader(loop=loop)
            protocol = _Protocol(reader, sock)
            transport, _ = await loop.create_connection(lambda: protocol, sock=sock, **options)
        except BaseException:
            sock.close()
            raise
        self._reader, self.stream = reader, protocol
        self._writer = self.writer = asyncio.StreamWriter(transport, protocol, reader, loop)

    @property
    def last_received(self) -> str:
        """The beginning of the last data that the server sent."""
        return self.stream.last_received.decode(errors="replace") if self.stream is not None else ""


class _GuardedTlsConnection(_GuardedConnection, SSLConnection):
    def __init__(self, **options: Any) -> None:
        # Before redis 6, the default accepts a certificate for any host.
        super().__init__(ssl_cert_reqs="required", ssl_check_hostname=True, **options)


async def _disconnect(connection: _GuardedConnection) -> None:
    if connection.writer is not None:
        abort(connection.writer.transport)
    with contextlib.suppress(RedisError, OSError):
        await connection.disconnect(nowait=True)
