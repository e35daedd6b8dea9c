"""One connection, whose server is a socket that the test reads and writes."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock

from websockets.exceptions import ConnectionClosed
from websockets.frames import Frame, Opcode

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.transport.connection import connect
from pydrm.handlers.websocket.transport.interface import WebsocketConnection
from tests.handlers.net.closing_server import Wire, upgrade_response
from tests.handlers.self_signed import SelfSigned
from tests.support.waiting import PATIENCE_S

# First bytes of frames, and their flags.
TEXT, BINARY, CLOSE, PING, PONG = 0x81, 0x82, 0x88, 0x89, 0x8A
FIN, COMPRESSED = 0x80, 0x40


def frame(first_byte: int, data: bytes = b"") -> bytes:
    """Serialize a frame, even an invalid one."""
    return bytes([first_byte]) + Frame(Opcode.BINARY, data).serialize(mask=False)[1:]


@contextlib.asynccontextmanager
async def connected(
    signed: SelfSigned | None = None, *, before: bytes = b"", after: bytes = b"", **fields: Any
) -> AsyncIterator[tuple[WebsocketConnection, Wire]]:
    """Yield both ends. The server writes *before* and *after* together with its handshake response."""

    def accept() -> Wire:
        wire = Wire(stack.enter_context(listener.accept()[0]))
        wire.sock.settimeout(PATIENCE_S)
        wire.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if signed:
            wire.start_tls(signed.context())
        wire.write(before + upgrade_response(wire.read()) + after)
        return wire

    with contextlib.ExitStack() as stack, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_S)
        url = f"{'wss' if signed else 'ws'}://127.0.0.1:{listener.getsockname()[1]}"
        resource = Resource("r", kind="websocket", url=url, ping_interval="off", **fields)
        tls = ssl.create_default_context(cafile=signed.certificate) if signed else None
        accepting = asyncio.create_task(asyncio.to_thread(accept))
        try:
            connection = await connect(Mock(), Endpoint.of(resource, node="a", token=1), tls)
        finally:
            wire = await accepting
        try:
            yield connection, wire
        finally:
            connection.abort()
            await connection.close()


def write_and_close(wire: Wire, data: bytes) -> None:
    wire.sock.sendall(wire.encrypted(data, notify=True))
    with contextlib.suppress(OSError):
        wire.sock.shutdown(socket.SHUT_WR)


async def received(connection: WebsocketConnection) -> tuple[list[str | bytes], ConnectionClosed]:
    """Return all messages, and the error that follows them."""
    messages = []
    try:
        while True:
            messages.append(await connection.recv())
    except ConnectionClosed as closed:
        return messages, closed
