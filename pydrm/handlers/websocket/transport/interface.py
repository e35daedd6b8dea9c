"""
`WebsocketConnection`: what a session needs of a connection. `Connection` implements it, and `TextPings` wraps one.

A connection raises the exceptions of `websockets`: ConnectionClosed if it is lost, and InvalidHandshake or a subclass
if the server rejects it. Network errors are OSErrors.
"""

from typing import Protocol

from pydrm.handlers.websocket.transport.text_pongs import TextPongs

# The timeout for the closing handshake. It is short because the next holder is waiting, and an abort releases the
# connection just as well.
LEAVE_TIMEOUT_S = 0.25


class WebsocketConnection(Protocol):
    @property
    def is_open(self) -> bool:
        """Whether data can be sent. False once either side has begun to close."""

    @property
    def text_pongs(self) -> TextPongs | None:
        """Answers text pings as they arrive, if the resource has any."""

    @property
    def buffered(self) -> int:
        """The number of complete messages that `recv` has not returned yet."""

    def is_behind(self) -> bool:
        """Return whether reading has paused, and not caught up with the server since."""

    def limit_read_ahead(self, size: int) -> None:
        """Pause reading as if the queue were full, if it has more than *size* bytes."""

    async def recv(self) -> str | bytes:
        """Return the next message. If it is not called, reading pauses when the queue is full."""

    async def recv_buffered(self, limit: int) -> list[str | bytes]:
        """Return up to *limit* messages without waiting for the server. After an error, the next `recv` raises it."""

    async def send(self, data: str | bytes) -> None:
        """Send *data*, and wait until it is handed to the operating system, or to the TLS layer for wss."""

    async def close(self) -> None:
        """Close with a handshake, or without one after `LEAVE_TIMEOUT_S`."""

    def abort(self) -> None:
        """Close the connection immediately. Idempotent."""
