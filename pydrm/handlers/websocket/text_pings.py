"""
`TextPings`: keeps a connection alive with texts, for third parties that do not use the pings of the protocol.

Texts that only keep the connection alive are answered here. They are no messages: the callback does not get them, and
they do not count for `idle_timeout`.
"""

from __future__ import annotations

import asyncio

from websockets.exceptions import ConnectionClosed

from pydrm.handlers.websocket.lenient_fields import NewerOptions
from pydrm.handlers.websocket.transports.connection import WebsocketConnection


def with_text_pings(connection: WebsocketConnection, options: NewerOptions) -> WebsocketConnection:
    """Return *connection* with the text pings of *options*; *connection* itself if there are none."""
    return TextPings(connection, options) if options.text_ping or options.text_pongs else connection


class TextPings:
    """A `WebsocketConnection`. Abort it, because a task may send pings until then."""

    def __init__(self, connection: WebsocketConnection, options: NewerOptions) -> None:
        self._connection = connection
        self._pongs = dict(options.text_pongs)
        self._pings: asyncio.Task[None] | None = None
        if options.text_ping:
            self._pings = asyncio.create_task(self._ping(options.text_ping, options.text_ping_every_s))

    @property
    def is_open(self) -> bool:
        return self._connection.is_open

    async def recv(self) -> str | bytes:
        while True:
            data = await self._connection.recv()
            pong = self._pongs.get(data) if isinstance(data, str) else None
            if pong is None:
                return data
            if pong:
                await self._connection.send(pong)

    async def send(self, data: str | bytes) -> None:
        await self._connection.send(data)

    async def close(self) -> None:
        await self._connection.close()

    def abort(self) -> None:
        if self._pings is not None:
            self._pings.cancel()
        self._connection.abort()

    async def _ping(self, text: str, interval_s: float) -> None:
        try:
            while True:
                await asyncio.sleep(interval_s)
                await self._connection.send(text)
        except ConnectionClosed:
            pass
