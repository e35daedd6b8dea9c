"""After each read, a connection has the same messages, replies and close code as the plain parser of `websockets`."""

import asyncio
import tracemalloc
from itertools import pairwise
from random import Random
from unittest.mock import Mock, patch

import pytest
from websockets.client import ClientProtocol
from websockets.frames import DATA_OPCODES, Opcode
from websockets.protocol import Protocol, Side, State

from pydrm import Resource
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.transport import flow_control
from pydrm.handlers.websocket.transport.connection import Connection
from pydrm.handlers.websocket.transport.handshake import request_of
from pydrm.handlers.websocket.transport.splitter import FrameSplitter
from tests.handlers.net.closing_server import upgrade_response
from tests.handlers.websocket.transport.raw_server import BINARY, CLOSE, COMPRESSED, FIN, PING, PONG, TEXT, frame

MAX_SIZE = 70_000
TEXT_PING = b"?"

FAULTS = [
    b"",
    frame(CLOSE),
    frame(CLOSE, (4000).to_bytes(2) + b"bye"),
    frame(FIN | 3, bytes(200)),
    frame(FIN, b"not begun"),
    frame(TEXT | COMPRESSED, b"a"),
    frame(BINARY | 0x10, b"a"),
    frame(TEXT ^ FIN, b"never ended"),
    frame(TEXT, bytes(MAX_SIZE + 1)),
    frame(TEXT ^ FIN, b"a") + frame(FIN, bytes(MAX_SIZE)),
    b"\x81\x7f" + (MAX_SIZE << 8).to_bytes(8),
    b"\x81\x7f" + b"\xff" * 8,
    b"\x81\x81\0\0\0\0x",  # masked
    b"\x81\x7e\0\1a" + b"\x81\x7f" + (1).to_bytes(8) + b"a",  # not in the shortest encoding
]


def opened(max_size: int = MAX_SIZE, *, then: bytes = b"") -> Connection:
    """Return a connection on a fake transport, whose first read had the handshake response and *then*."""
    fields = {"max_size": max_size, "ping_interval": "off", "text_pongs": {TEXT_PING.decode(): ""}}
    endpoint = Endpoint.of(Resource("r", kind="websocket", url="ws://feed.example", **fields), node="a", token=1)
    protocol = ClientProtocol(endpoint.uri, state=State.OPEN, max_size=max_size)
    connection = Connection(protocol, endpoint)
    # It has no socket. On a slow machine, a test outlasts the timer that aborts a closed connection.
    connection.connection_made(Mock(is_closing=lambda: False, get_extra_info=lambda name, default=None: default))
    connection.data_received(upgrade_response(request_of(protocol, {})) + then)
    return connection


def reads_of(seed: int) -> list[bytes]:
    """Return a server's frames with one of the `FAULTS`, cut within and around headers."""
    random, parts = Random(seed), []
    for _ in range(12):
        data = random.choice([TEXT_PING, random.randbytes(random.choice([0, 1, 125, 126, 65_535, 65_536, MAX_SIZE]))])
        ping = frame(PING, data[:125])
        fragments = frame(TEXT ^ FIN, data[:3]) + random.choice([b"", ping]) + frame(FIN, data[3:])
        parts.append(random.choice([frame(TEXT, data), frame(BINARY, data), frame(TEXT, data[:99]), ping, fragments]))
    parts.insert(random.randrange(12), FAULTS[seed % len(FAULTS)])
    cuts, end = {0}, 0
    for part in parts:
        cuts |= {end + random.randrange(12) for _ in range(random.choice([0, 0, 0, 1, 12]))}
        end += len(part)
    stream = b"".join(parts)
    return [stream[start:stop] for start, stop in pairwise([*sorted(cuts), end + 12])]


def plain_effects(reads: list[bytes]) -> list[object]:
    """Return the new messages, the new replies and the state after each read, without any code of pydrm."""
    client, server = Protocol(Side.CLIENT, max_size=MAX_SIZE), Protocol(Side.SERVER)
    effects, fragments = [], []
    for data in reads:
        client.receive_data(data)
        messages = []
        for event in client.events_received():
            if event.opcode not in DATA_OPCODES or (event.opcode, event.data, event.fin) == (
                Opcode.TEXT,
                TEXT_PING,
                True,
            ):
                continue
            fragments.append(event)
            if event.fin:
                messages.append((b"".join(one.data for one in fragments), fragments[0].opcode is Opcode.TEXT))
                fragments.clear()
        server.receive_data(b"".join(client.data_to_send()))
        effects.append((messages, server.events_received(), client.state is State.OPEN))
    return effects


async def effects(reads: list[bytes]) -> list[object]:
    connection, server, seen = opened(), Protocol(Side.SERVER), []
    connection.transport.write = server.receive_data
    for data in reads:
        connection.data_received(data)
        messages = [connection._queue.take() for _ in range(connection.buffered)]
        seen.append((messages, server.events_received(), connection.is_open))
    return seen


@pytest.mark.parametrize("slice_bytes", [61, 4099, 65_536])
def test_each_read_has_the_same_effect(slice_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(flow_control, "_SLICE_BYTES", slice_bytes)

    for seed in range(slice_bytes, slice_bytes + 3 * len(FAULTS)):
        reads = reads_of(seed)

        is_same = asyncio.run(effects(reads)) == plain_effects(reads)

        assert is_same, f"seed {seed}"


def test_runs_do_not_depend_on_where_slices_and_reads_end() -> None:
    """Each byte is in one run, and a run's payloads are those of the frames that it consists of."""
    frames = [frame(TEXT, b"a"), frame(PING, b"b"), frame(BINARY, bytes(126)), frame(PONG), frame(TEXT, b"cd")]
    stream = b"".join(frames)
    borders = {len(b"".join(frames[:count])) for count in range(len(frames) + 1)}
    for cut in range(1, len(stream)):
        for slice_bytes in (1, 2, 3, 5, 200):
            splitter, position = FrameSplitter(MAX_SIZE), 0
            for offset, read in [(0, stream[:cut]), (cut, stream[cut:])]:
                while (start := position - offset) < len(read):
                    for length, payloads, _ in splitter.split(read, start, min(start + slice_bytes, len(read))):
                        if payloads:
                            again = b"".join(frame(TEXT if is_text else BINARY, data) for data, is_text in payloads)
                            assert (position in borders, again) == (True, stream[position : position + length])
                        position += length
                assert position == offset + len(read)


def test_frames_that_follow_the_handshake_in_its_read_are_messages() -> None:
    async def scenario() -> list[str | bytes]:
        connection = opened(then=frame(TEXT, b"a") + frame(BINARY, bytes(MAX_SIZE)) + frame(TEXT, b"b"))
        return await connection.recv_buffered(9)

    assert asyncio.run(scenario()) == ["a", bytes(MAX_SIZE), "b"]


def test_plain_frames_bypass_the_parser_again_after_one_that_spans_reads() -> None:
    splitter, plain, large = FrameSplitter(MAX_SIZE), frame(TEXT, b"a"), frame(BINARY, bytes(300))
    run = (len(plain), [(b"a", True)], 1)

    runs = [splitter.split(read, 0, len(read)) for read in (plain + large[:3], large[3:9], large[9:] + plain)]

    assert runs == [[run, (3, [], 0)], [(6, [], 0)], [(len(large) - 9, [], 0), run]]


def test_only_a_plain_frame_extends_its_slice() -> None:
    plain, fragment = frame(TEXT, b"plain"), frame(TEXT ^ FIN, b"begun")

    assert FrameSplitter(MAX_SIZE).split(plain * 2, 0, 1) == [(len(plain), [(b"plain", True)], 5)]
    assert FrameSplitter(MAX_SIZE).split(fragment * 2, 0, 1) == [(1, [], 0)]


@pytest.mark.parametrize("ending", [frame(CLOSE), frame(FIN | 3)])
def test_flood_after_the_end_is_not_split(ending: bytes) -> None:
    """The parser discards it without counting its frames, so nothing would make it take turns."""
    flood = (frame(TEXT) + frame(PONG)) * 1000

    async def scenario() -> None:
        connection = opened()
        with patch.object(FrameSplitter, "split", autospec=True, side_effect=FrameSplitter.split) as split:
            connection.data_received(ending + flood * 64)
            connection.data_received(flood)
        assert split.call_count == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("is_too_large", [False, True])
def test_large_message_takes_twice_its_size(is_too_large: bool) -> None:
    """The parser buffers a frame and then copies it. The splitter must add no copy, nor delay a rejection."""
    size, read_bytes = 4 << 20, 128 << 10
    stream = frame(BINARY ^ FIN, bytes(size)) + frame(FIN, bytes(size)) if is_too_large else frame(BINARY, bytes(size))
    reads = [stream[start : start + read_bytes] for start in range(0, len(stream), read_bytes)]

    async def scenario() -> None:
        connection = opened(size)
        tracemalloc.start()
        try:
            for data in reads:
                connection.data_received(data)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert (connection.is_open, connection.buffered) == ((False, 0) if is_too_large else (True, 1))
        assert peak < 2.3 * size

    asyncio.run(scenario())
