"""
`Pings`: pings a third party, and fails the connection if no pong comes.

While a callback runs, the connection is not read for long, so the pong waits unread behind the messages. That time does
not count. One timer does all of it: a task for each of thousands of connections would cost more than their pings.
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from websockets.frames import CloseCode

from pydrm.handlers.websocket.options import WebsocketOptions

# The data of each ping. A pong with other data was not asked for, and does not show that the third party reads.
PING = b"pydrm"

# The timeout is divided into this many parts. A part counts if the reader waits for data at its end. So a blocked event
# loop uses up one part at most.
_PARTS = 10


class Pinged(Protocol):
    @property
    def reads(self) -> bool:
        """Whether the reader has taken all messages, and waits for more."""

    def ping(self) -> None:
        """Send `PING`, unless the connection is closing."""

    def fail(self, code: int, reason: str) -> None:
        """Begin to close the connection."""


def pings_for(connection: Pinged, options: WebsocketOptions) -> Pings | None:
    """Begin to ping, unless *options* turn that off. Call `stop` in the end."""
    if options.ping_interval_s is None:
        return None
    return Pings(connection, options.ping_interval_s, options.ping_timeout_s)


class Pings:
    __slots__ = ("_connection", "_interval_s", "_parts_left", "_timeout_s", "_timer")

    def __init__(self, connection: Pinged, interval_s: float, timeout_s: float | None) -> None:
        self._connection = connection
        self._interval_s = interval_s
        self._timeout_s = timeout_s
        self._rest()

    def note_pong(self) -> None:
        """Note that a pong with the data `PING` has arrived."""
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
        self._parts_left = _PARTS
        self._await_pong()
        self._connection.ping()

    def _await_pong(self) -> None:
        if self._timeout_s is None:
            self._rest()
        else:
            self._timer = asyncio.get_running_loop().call_later(self._timeout_s / _PARTS, self._count_part)

    def _count_part(self) -> None:
        self._parts_left -= self._connection.reads
        if self._parts_left:
            self._await_pong()
        else:
            self._connection.fail(CloseCode.INTERNAL_ERROR, "keepalive ping timeout")
