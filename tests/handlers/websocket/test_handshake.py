"""Answers to a handshake that the packages for websockets alone do not take."""

from __future__ import annotations

import asyncio

import pytest
from websockets.utils import accept_key

from pydrm.core.state.resource import Resource
from pydrm.handlers.callbacks import Callbacks
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.testing.held import Held

HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n" * 2
GRANT = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n"


@pytest.mark.usefixtures("each_transport")
@pytest.mark.parametrize(
    "answer",
    [
        HINTS + GRANT + b"Connection: Upgrade\r\n",
        GRANT + b"Connection: keep-alive, Upgrade\r\n",
        GRANT + b"Connection: Upgrade\r\nContent-Security-Policy: " + b"x" * 20_000 + b"\r\n",
        GRANT.replace(b" Switching Protocols", b"") + b"Connection: Upgrade\r\n",
        GRANT.replace(b"\r", b"") + b"Connection: Upgrade\n",
    ],
    ids=["after preliminary ones", "keep-alive", "long header", "no phrase", "LF"],
)
def test_an_unusual_answer_is_taken(answer: bytes) -> None:
    """By picows at the second try."""

    async def grant(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        key = next(line.split()[1] for line in head.splitlines() if line.lower().startswith("sec-websocket-key:"))
        writer.write(answer)
        writer.write(f"Sec-WebSocket-Accept: {accept_key(key)}\r\n\r\n".encode())
        await reader.read()
        writer.close()

    async def scene() -> None:
        async with await asyncio.start_server(grant, "127.0.0.1", 0) as server:
            url = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            held = Held(WebsocketKind(Callbacks()), Resource("r1", kind="websocket", url=url))
            await held.until_open()
            await held.release()

    asyncio.run(scene())
