"""`GuardedConnection`: a redis-py connection whose socket is guarded before it connects."""

import asyncio
import contextlib
import socket

from redis.asyncio.connection import Connection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.handlers.net.abort import abort, expect_close
from pydrm.handlers.net.connect import handing_over
from pydrm.handlers.net.dial import dial
from pydrm.handlers.net.read_pauses import read_to_the_end
from pydrm.handlers.net.tls import TlsContexts
from pydrm.handlers.redis.server import RedisAddress
from pydrm.system.undocumented import require_attributes, require_methods

# Without the override of `_connect`, redis would open a socket that no hold guards.
require_methods(Connection, "_connect")

_UNREAD_MAX = 256

_tls = TlsContexts()


class GuardedConnection(Connection):
    """
    A connection to *address* that *context* guards, or shares with other holds of this node. Always call `abort`.

    Attributes:
        writer: The stream for commands, once connected.
    """

    def __init__(self, address: RedisAddress, context: HoldContext, *, timeout_s: float, shared: bool) -> None:
        super().__init__(
            host=address.host,
            port=address.port,
            db=address.database,
            username=address.username or None,
            password=address.password or None,
            protocol=2,
            retry=Retry(NoBackoff(), 0),
            # The callers limit the handshake and each reply themselves.
            socket_timeout=None,
        )
        # `_connect` hands its streams over in these. Otherwise every server would look unreachable.
        require_attributes(Connection, self, "_reader", "_writer")
        self.writer: asyncio.StreamWriter | None = None
        self._stream: _Protocol | None = None
        self._target = address
        self._context = context
        self._timeout_s = timeout_s
        self._shared = shared

    @property
    def last_received(self) -> str:
        """The beginning of the last data that the server sent."""
        return self._stream.last_received.decode(errors="replace") if self._stream is not None else ""

    async def abort(self) -> None:
        """Close the connection immediately. Idempotent."""
        if self.writer is not None:
            abort(self.writer.transport)
        with contextlib.suppress(RedisError, OSError):
            await self.disconnect(nowait=True)

    async def _connect(self) -> None:
        target = self._target
        tls = await _tls.of(self._context, **target.route.tls_files) if target.secure else None
        sock = await dial(self._context, target.host, target.port, timeout_s=self._timeout_s, shared=self._shared)
        # As `asyncio.open_connection` does, with another protocol.
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader(loop=loop)
        protocol = _Protocol(reader, sock)
        with handing_over(sock, tls):
            transport, _ = await loop.create_connection(
                lambda: protocol, sock=sock, ssl=tls, server_hostname=target.host if tls else None
            )
        self._stream = protocol
        self._reader = reader
        self._writer = self.writer = asyncio.StreamWriter(transport, protocol, reader, loop)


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

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._connection = transport
        read_to_the_end(transport)
        super().connection_made(transport)

    def eof_received(self) -> bool | None:
        expect_close(self._connection)
        return super().eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        with contextlib.suppress(OSError):
            self.last_received = self._sock.recv(_UNREAD_MAX, socket.MSG_DONTWAIT) or self.last_received
        super().connection_lost(exc)
