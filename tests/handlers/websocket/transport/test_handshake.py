"""Handshake requests and responses."""

import asyncio

import pytest
from websockets.client import ClientProtocol
from websockets.exceptions import InvalidHandshake
from websockets.extensions.permessage_deflate import enable_client_permessage_deflate
from websockets.http11 import USER_AGENT
from websockets.uri import parse_uri
from websockets.utils import accept_key

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.handlers.websocket.transport.handshake import HEAD_BYTES_MAX, ResponseParser, request_of
from pydrm.testing.held.handle import Held

HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n" * 2
GRANT = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n"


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
def test_unusual_valid_response_is_accepted(answer: bytes) -> None:

    async def grant(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        key = next(line.split()[1] for line in head.splitlines() if line.lower().startswith("sec-websocket-key:"))
        writer.write(answer)
        writer.write(f"Sec-WebSocket-Accept: {accept_key(key)}\r\n\r\n".encode())
        await reader.read()
        writer.close()

    async def scenario() -> None:
        async with await asyncio.start_server(grant, "127.0.0.1", 0) as server:
            url = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            held = Held(WebsocketKind(Callbacks()), Resource("r1", kind="websocket", url=url))
            await held.until_open()
            await held.release()

    asyncio.run(scenario())


@pytest.mark.parametrize("url", ["ws://example.com", "wss://me:p%40ss@example.com:443/a?b=c", "ws://[::1]:81/%C3%A4"])
@pytest.mark.parametrize(
    "offer", [{}, {"subprotocols": ["v1", "v2"], "extensions": enable_client_permessage_deflate(None)}]
)
def test_request_matches_websockets_byte_for_byte(url, offer):
    protocol = ClientProtocol(parse_uri(url), **offer)
    request = protocol.connect()
    request.headers["User-Agent"] = USER_AGENT

    assert request_of(protocol, {}) == request.serialize()


def granted() -> tuple[ClientProtocol, bytes]:
    protocol = ClientProtocol(parse_uri("ws://example.com"))
    return protocol, GRANT + f"Connection: Upgrade\r\nSec-WebSocket-Accept: {accept_key(protocol.key)}\r\n\r\n".encode()


def test_response_can_be_split_anywhere_and_include_the_first_frames():
    protocol, grant = granted()
    response, frames = HINTS + grant, b"\x81\x04\r\n\r\n"

    for cut in range(1, len(response)):
        reader = ResponseParser(protocol)
        assert (reader.read(response[:cut]), reader.read(response[cut:] + frames)) == (None, frames)


@pytest.mark.parametrize(
    ("right", "wrong", "reason"),
    [
        (b"Accept: ", b"Accept: x", "invalid Sec-WebSocket-Accept"),
        (b"\r\n\r\n", b"\r\nsec-websocket-accept: x\r\n\r\n", "multiple values"),
        (b"Upgrade: websocket\r\n", b"", "missing Upgrade"),
        (b"Connection: Upgrade", b"Connection: close", "invalid Connection"),
        (b" 101 ", b" 200 ", "HTTP 200"),
        (b"HTTP/1.1", b"HTTP/1.0", "valid HTTP response"),
        (b"\r\n\r\n", b"\r\nno header\r\n\r\n", "valid HTTP response"),
        pytest.param(b"\r\n\r\n", b"\r\nServer: " + b"x" * HEAD_BYTES_MAX, "more than 256 KiB", id="endless"),
    ],
)
def test_invalid_101_response_is_rejected_with_the_reason(right, wrong, reason):
    protocol, grant = granted()

    with pytest.raises(InvalidHandshake, match=reason):
        ResponseParser(protocol).read(grant.replace(right, wrong))


def test_the_greeting_of_another_protocol_is_refused_at_once():
    with pytest.raises(InvalidHandshake, match="valid HTTP response"):
        ResponseParser(granted()[0]).read(b"220 mail ready\r\n")


def test_control_characters_in_a_header_do_not_prevent_the_upgrade():
    protocol, grant = granted()

    assert ResponseParser(protocol).read(grant.replace(b"\r\n\r\n", b"\r\nServer: \0\x1b[2J\r\n\r\n")) == b""
