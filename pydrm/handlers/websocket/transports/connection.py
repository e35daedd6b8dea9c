"""
`WebsocketConnection`: the interface of a connection to a third party, for each library that can make one.

Errors are those of `websockets`, which is always installed: ConnectionClosed if a connection is lost, InvalidHandshake
and its subclasses if the server refuses one, and OSError for errors of the network.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from typing import Protocol

from pydrm.agent.handles.hold import Hold
from pydrm.handlers.websocket.endpoint import Endpoint

# How long a third party may take to answer a close. The next holder waits meanwhile, and an abort frees the connection
# just as well.
LEAVE_TIMEOUT_S = 0.25


class WebsocketConnection(Protocol):
    @property
    def is_open(self) -> bool:
        """Whether data can be sent. False once either side has begun to close."""

    async def recv(self) -> str | bytes:
        """Return the next message. Without calls, reading stops when the queue is full, so the third party waits."""

    async def send(self, data: str | bytes) -> None:
        """Return once the operating system has *data*; for wss, once the TLS layer has it."""

    async def close(self) -> None:
        """Close with a handshake, or without one after `LEAVE_TIMEOUT_S`."""

    def abort(self) -> None:
        """Close at once; safe to repeat."""


# Connects for a hold. The hold guards the socket, and shuts it if connecting is cancelled halfway.
Connect = Callable[[Hold, Endpoint, ssl.SSLContext | None], Awaitable[WebsocketConnection]]


def write_limit(endpoint: Endpoint) -> int:
    """Return the high-water mark of the transport with which `send` waits for all of its data."""
    # A plain transport of asyncio pauses above the mark. One with TLS pauses at the mark, so with 0 also when it is
    # empty, and until the third party sends something (`_control_app_writing` in asyncio.sslproto).
    return 1 if endpoint.uri.secure else 0
