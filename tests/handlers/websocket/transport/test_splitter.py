"""After each read, a connection has the same messages, replies and close code with `FrameSplitter` as without it."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from random import Random
from unittest.mock import Mock, patch

import pytest
from websockets.client import ClientProtocol
from websockets.protocol import Protocol, Side, State

from pydrm import Resource
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.transport.connection import Connection
from pydrm.handlers.websocket.transport.splitter import FrameSplitter
from tests.handlers.websocket.transport.raw_server import BINARY, CLOSE, COMPRESSED, FIN, PING, PONG, TEXT, frame

MAX_SIZE = 70_000

FAULTS = [
    b"",
    frame(CLOSE),
    frame(FIN | 3, bytes(200)),
    frame(FIN, b"not begun"),
    frame(TEXT | COMPRESSED, b"a"),
    frame(TEXT ^ FIN, b"never ended"),
    frame(TEXT, bytes(MAX_SIZE + 1)),
    frame(TEXT ^ FIN, b"a") + frame(FIN, bytes(MAX_SIZE)),
    b"\x81\x7f" + (MAX_SIZE << 8).to_bytes(8),
    b"\x81\x81\0\0\0\0x",  # masked
    b"\x81\x7e\0\1a" + b"\x81\x7f" + (1).to_bytes(8) + b"a",  # not in the shortest encoding
]


def opened() -> Connection:
    fields = {"url": "ws://feed.example", "max_size": MAX_SIZE, "text_pongs": {"?": ""}}
    endpoint = Endpoint.of(Resource("r", kind="websocket", **fields), node="a", token=1)
    connection = Connection(ClientProtocol(endpoint.uri, state=State.OPEN, max_size=MAX_SIZE), endpoint)
    connection.connection_made(Mock(is_closing=lambda: False))
    connection._response_parser = None
    return connection


def reads_of(seed: int) -> list[bytes]:
    random, parts = Random(seed), []
    for _ in range(12):
        data = random.choice([b"?", random.randbytes(random.choice([0, 1, 125, 126, 65_535, 65_536, MAX_SIZE]))])
        ping = frame(PING, data[:125])
        fragments = frame(TEXT ^ FIN, data[:3]) + random.choice([b"", ping]) + frame(FIN, data[3:])
        parts.append(random.choice([frame(TEXT, data), frame(BINARY, data), frame(TEXT, data[:99]), ping, fragments]))
    parts.insert(random.randrange(12), FAULTS[seed % len(FAULTS)])
    cuts, end = {0}, 0
    for part in parts:
        cuts |= {end + random.randrange(12) for _ in range(random.choice([0, 0, 1, 12]))}
        end += len(part)
    stream = b"".join(parts)
    return [stream[start:stop] for start, stop in pairwise([*sorted(cuts), end + 12])]


@pytest.mark.parametrize("batch", range(4))
def test_each_read_has_the_same_effect(batch: int) -> None:
    async def effects(reads: list[bytes]) -> list[object]:
        connection, server, seen = opened(), Protocol(Side.SERVER), []
        connection.transport.write = server.receive_data
        for data in reads:
            connection.data_received(data)
            seen.append((list(connection._queue.messages), server.events_received(), connection.is_open))
        return seen

    for seed in range(batch * 2 * len(FAULTS), (batch + 1) * 2 * len(FAULTS)):
        reads = reads_of(seed)
        with patch.object(FrameSplitter, "split", lambda self, data: [(len(data), [], 0)]):
            expected = asyncio.run(effects(reads))
        is_same = asyncio.run(effects(reads)) == expected
        assert is_same, f"seed {seed}"


def test_plain_frames_bypass_the_parser_again_after_one_that_spans_reads() -> None:
    splitter, plain, large = FrameSplitter(MAX_SIZE), frame(TEXT, b"a"), frame(BINARY, bytes(300))
    run = (len(plain), [(b"a", True)], 1)

    assert splitter.split(plain + large[:3]) == [run, (3, [], 0)]
    assert splitter.split(large[3:9]) == [(6, [], 0)]
    assert splitter.split(large[9:] + plain) == [(len(large) - 9, [], 0), run]


@pytest.mark.parametrize("ending", [frame(CLOSE), frame(FIN | 3)])
def test_a_flood_after_the_end_is_not_split(ending: bytes) -> None:
    """The parser discards it without counting its frames, so nothing would make it take turns."""

    async def scenario() -> None:
        connection = opened()
        connection.data_received(ending)
        with patch.object(FrameSplitter, "split") as split:
            connection.data_received((frame(TEXT) + frame(PONG)) * 1000)
        split.assert_not_called()

    asyncio.run(scenario())
