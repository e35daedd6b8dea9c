"""
Keepalive: `Pings` sends protocol pings and fails the connection if no pong arrives; `TextPings` uses text messages.

While a callback runs, the connection is barely read, so the pong is stuck behind other messages. That time does not
count towards the timeout. But the callback may itself wait for the server to read, so the connection also fails if a
write makes no progress for that long. `Pings` uses a timer, because a task per connection would cost more.

Text pings are for servers that do not use ping frames. Keepalive messages are handled here: the callback does not
receive them, and they do not reset `idle_timeout`. The connection answers most pings on arrival; see `TextPongs`.
`TextPings` answers the rest in order: fragmented pings, and those that arrive while the server is not reading.
"""

import asyncio
from contextlib import suppress
from typing import Protocol

from websockets.exceptions import ConnectionClosed
from websockets.frames import CloseCode

from pydrm.agent.lease.unsent import unsent_bytes
from pydrm.handlers.websocket.options import WebsocketOptions
from pydrm.handlers.websocket.transport.interface import WebsocketConnection
from pydrm.handlers.websocket.transport.text_pongs import TextPongs

# The payload of each ping. A pong with another payload is unsolicited, and does not prove that the server is reading.
PING = b"pydrm"

# The timeout is divided into this many slices. A slice only counts if the reader is waiting for data when it ends, so a
# blocked event loop uses up at most one.
_PARTS = 10


class Pinged(Protocol):
    @property
    def reads(self) -> bool:
        """Whether the reader has consumed all messages and is waiting for more."""

    @property
    def transport(self) -> asyncio.WriteTransport: ...

    @property
    def written_bytes(self) -> int:
        """A lower bound of the bytes that were written to `transport`."""

    def ping(self) -> None:
        """Send `PING`, unless the connection is closing."""

    def fail(self, code: int, reason: str) -> None:
        """Start closing the connection with an error."""


def pings_for(connection: Pinged, options: WebsocketOptions) -> Pings | None:
    """Start sending pings, unless *options* disable them. Call `stop` on the result when done."""
    if options.ping_interval_s is None:
        return None
    return Pings(connection, options.ping_interval_s, options.ping_timeout_s)


class Pings:
    __slots__ = ("_connection", "_interval_s", "_parts_left", "_sent_bytes", "_stalled_parts", "_timeout_s", "_timer")

    def __init__(self, connection: Pinged, interval_s: float, timeout_s: float | None) -> None:
        self._connection = connection
        self._interval_s = interval_s
        self._timeout_s = timeout_s
        self._rest()

    def record_pong(self) -> None:
        """Record that a pong with the payload `PING` arrived."""
        if self._parts_left:
            self._timer.cancel()
            self._rest()

    def stop(self) -> None:
        self._parts_left = 0
        self._timer.cancel()

    def _rest(self) -> None:
        self._parts_left = 0
        self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._ping)

    def _ping(self) -> None:
        self._parts_left, self._stalled_parts = _PARTS, 0
        self._sent_bytes: float = float("inf")
        self._await_pong()
        self._connection.ping()

    def _await_pong(self) -> None:
        if self._timeout_s is None:
            self._rest()
        else:
            self._timer = asyncio.get_running_loop().call_later(self._timeout_s / _PARTS, self._count_part)

    def _count_part(self) -> None:
        self._parts_left -= self._connection.reads
        self._stalled_parts = self._stalled_parts + 1 if self._is_write_stalled() else 0
        if self._parts_left and self._stalled_parts < _PARTS:
            self._await_pong()
        else:
            self._parts_left = 0
            self._connection.fail(CloseCode.INTERNAL_ERROR, "keepalive ping timeout")

    def _is_write_stalled(self) -> bool:
        """Return whether data waits to be sent, and the server has taken none since the last call."""
        transport = self._connection.transport
        if transport.is_closing() or not (waiting := transport.get_write_buffer_size()):
            return False
        # The kernel may buffer megabytes, and only accepts more once a large part of them is sent.
        waiting += unsent_bytes(transport.get_extra_info("socket").fileno())
        before, self._sent_bytes = self._sent_bytes, self._connection.written_bytes - waiting
        return self._sent_bytes <= before


def with_text_pings(connection: WebsocketConnection, options: WebsocketOptions) -> WebsocketConnection:
    """Wrap *connection* in `TextPings` if *options* configure text pings or pongs."""
    return TextPings(connection, options) if options.text_ping or options.text_pongs else connection


class TextPings:
    """A `WebsocketConnection` wrapper for text keepalives. Always call `abort`, which stops the ping task."""

    def __init__(self, connection: WebsocketConnection, options: WebsocketOptions) -> None:
        self._connection = connection
        self._pongs = dict(options.text_pongs)
        # The replies to pings within a batch. They follow it, because sending may have to wait for the server.
        self._owed: list[str] = []
        self._pings: asyncio.Task[None] | None = None
        if options.text_ping:
            self._pings = asyncio.create_task(self._ping(options.text_ping, options.text_ping_every_s))

    @property
    def is_open(self) -> bool:
        return self._connection.is_open

    @property
    def text_pongs(self) -> TextPongs | None:
        return self._connection.text_pongs

    @property
    def buffered(self) -> int:
        return self._connection.buffered

    def is_behind(self) -> bool:
        return self._connection.is_behind()

    def limit_read_ahead(self, size: int) -> None:
        self._connection.limit_read_ahead(size)

    async def recv(self) -> str | bytes:
        if (pongs := self._connection.text_pongs) is not None:
            pongs.release()
        while self._owed:
            await self._reply(self._owed.pop(0))
        while True:
            data = await self._connection.recv()
            pong = self._pongs.get(data) if isinstance(data, str) else None
            if pong is None:
                return data
            if pong:
                await self._reply(pong)

    async def recv_buffered(self, limit: int) -> list[str | bytes]:
        taken: list[str | bytes] = []
        for data in await self._connection.recv_buffered(limit):
            pong = self._pongs.get(data) if isinstance(data, str) else None
            if pong is None:
                taken.append(data)
            elif pong:
                self._owed.append(pong)
        return taken

    async def send(self, data: str | bytes) -> None:
        await self._connection.send(data)

    async def close(self) -> None:
        await self._connection.close()

    def abort(self) -> None:
        if self._pings is not None:
            self._pings.cancel()
        self._connection.abort()

    async def _reply(self, pong: str) -> None:
        # The messages behind the ping are still delivered. After the last one, `recv` reports the closed connection.
        with suppress(ConnectionClosed):
            await self._connection.send(pong)

    async def _ping(self, text: str, interval_s: float) -> None:
        try:
            while True:
                await asyncio.sleep(interval_s)
                await self._connection.send(text)
        except ConnectionClosed:
            pass
