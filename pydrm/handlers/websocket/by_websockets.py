"""
`connect`: makes a connection with the package `websockets`, which supports every field of a resource.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Generator
from typing import Any, cast

import websockets.asyncio.client
from websockets.client import ClientProtocol
from websockets.datastructures import Headers, HeadersLike
from websockets.exceptions import ConnectionClosed
from websockets.extensions.permessage_deflate import enable_client_permessage_deflate
from websockets.frames import CloseCode
from websockets.http11 import USER_AGENT, Request
from websockets.protocol import State

from pydrm.agent.hold import Hold
from pydrm.handlers.abort import abort
from pydrm.handlers.connect import Target, connect_to, proxy_for
from pydrm.handlers.websocket.connection import LEAVE_TIMEOUT_S, WebsocketConnection, write_limit
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.offer import offer_of
from pydrm.handlers.websocket.old_http import read_leniently
from pydrm.handlers.websocket.pings import is_answered
from pydrm.handlers.websocket.reading_ahead import ReadingAhead
from pydrm.log import get_logger

__all__ = ["connect"]

# At level DEBUG, websockets logs the headers of each request, which may contain secrets.
_silent = get_logger(f"{__name__}.connection")
_silent.disabled = True


async def connect(hold: Hold, endpoint: Endpoint, tls: ssl.SSLContext | None) -> WebsocketConnection:
    """
    Connect as `websockets.connect` does, but without parsing the url again.

    Redirects are not followed: they would take the headers, and the secrets in them, to another server.
    """
    uri = endpoint.uri
    subprotocols, headers = offer_of(endpoint)
    protocol = _Protocol(
        uri,
        subprotocols=cast("Any", subprotocols or None),
        extensions=enable_client_permessage_deflate(None) if endpoint.options.compresses else None,
        max_size=endpoint.options.max_size,
        logger=_silent,
    )
    connection = await connect_to(
        hold,
        lambda: _WebsocketsConnection(protocol, **_limits(endpoint)),
        Target(uri.host, uri.port, tls),
        proxy_for(endpoint.proxy, "wss" if uri.secure else "ws", uri.host, uri.port),
        timeout_s=endpoint.options.open_timeout_s,
    )
    try:
        await connection.handshake(headers)
    except BaseException:
        connection.abort()
        raise
    connection.start_keepalive()
    # The request and response of the handshake take an eighth of a connection's memory, and are not used any more.
    connection.request = None
    if connection.response is not None:
        connection.response.headers.clear()
    return connection


def _limits(endpoint: Endpoint) -> dict[str, Any]:
    return {
        "close_timeout": LEAVE_TIMEOUT_S,
        "ping_interval": endpoint.options.ping_interval_s,
        "ping_timeout": endpoint.options.ping_timeout_s,
        "max_queue": endpoint.options.queue,
        "write_limit": write_limit(endpoint),
    }


class _Protocol(ClientProtocol):
    """
    Attributes:
        transport: That of the connection.
    """

    transport: asyncio.Transport

    def discard(self) -> Generator[None]:
        """
        Do the same as the parent, which is called after the last frame, and do not wait long for the end of the stream.

        The third party should end it. If it does not, the resource would be shown as open, and get nothing.
        """
        if self.state is not State.CONNECTING:
            asyncio.get_running_loop().call_later(LEAVE_TIMEOUT_S, self.transport.abort)
        return super().discard()


class _WebsocketsConnection(websockets.asyncio.client.ClientConnection):
    protocol: _Protocol

    def __init__(self, protocol: _Protocol, **keywords: Any) -> None:
        super().__init__(protocol, **keywords)
        read_leniently(protocol)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.protocol.transport = self.transport
        queue = self.recv_messages
        self.recv_messages = ReadingAhead(queue.high, queue.low, queue.pause, queue.resume)

    async def handshake(
        self, additional_headers: HeadersLike | None = None, user_agent_header: str | None = USER_AGENT
    ) -> None:
        """Do what the parent does, but replace headers such as Host, of which it would send two lines."""
        given, connect = Headers(additional_headers or ()), self.protocol.connect

        def connect_once() -> Request:
            request = connect()
            for name in given:
                if name in request.headers:
                    del request.headers[name]
            return request

        self.protocol.connect = connect_once  # type: ignore[method-assign]
        try:
            await super().handshake(given, user_agent_header)
        finally:
            # It would keep the headers for as long as the connection is open.
            del self.protocol.connect

    @property
    def is_open(self) -> bool:
        return self.state is State.OPEN

    def abort(self) -> None:
        abort(self.transport)

    async def keepalive(self) -> None:
        """Send pings until the connection is lost; fail it if one is not answered. `websockets` runs this in a task."""
        assert self.ping_interval is not None
        try:
            while True:
                await asyncio.sleep(self.ping_interval)
                pong = cast("asyncio.Future[float]", await self.ping())
                if self.ping_timeout is not None and not await is_answered(pong, self.ping_timeout, self._reads):
                    async with self.send_context():
                        self.protocol.fail(CloseCode.INTERNAL_ERROR, "keepalive ping timeout")
        except ConnectionClosed:
            pass

    def _reads(self) -> bool:
        return self.recv_messages.get_in_progress
