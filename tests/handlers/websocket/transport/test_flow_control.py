"""Whatever a server sends, a connection takes little memory, lets other tasks run, and delivers every message."""

import asyncio
import contextlib
import socket
import zlib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.protocol import Protocol, Side

from pydrm.handlers.websocket.transport import handshake
from pydrm.handlers.websocket.transport.flow_control import PONGS_MAX, SMALL_SLICE_BYTES, FlowControl
from tests.handlers.net.closing_server import Wire
from tests.handlers.net.deaf_server import RunScenario
from tests.handlers.self_signed import SelfSigned
from tests.handlers.websocket.transport.raw_server import (
    BINARY,
    CLOSE,
    COMPRESSED,
    FIN,
    PING,
    PONG,
    TEXT,
    connected,
    frame,
    received,
    write_and_close,
)
from tests.support.virtual_time import VirtualTime
from tests.support.waiting import collect_garbage, until

GOODBYE = frame(CLOSE, (4321).to_bytes(2))


@pytest.fixture(params=[pytest.param("ws", marks=pytest.mark.slow), "wss"])
def signed(request: pytest.FixtureRequest, tmp_path: Path) -> SelfSigned | None:
    return SelfSigned(tmp_path / "server") if request.param == "wss" else None


async def blocked_send(connection: Any) -> asyncio.Task[None]:
    """Return a task that waits for the server to read."""

    async def send() -> None:
        # With TLS, only the second one waits.
        for _ in range(2 if connection.transport.get_extra_info("ssl_object") else 1):
            await connection.send(bytes(500_000))

    connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
    sending = asyncio.create_task(send())
    await until(connection.transport.get_write_buffer_size)
    return sending


def pongs_up_to(last: bytes, wire: Wire) -> list[bytes]:
    server, pongs = Protocol(Side.SERVER), []
    while last not in pongs:
        server.receive_data(wire.read())
        pongs += [event.data for event in server.events_received() if event.opcode | FIN == PONG]
    return pongs


@contextlib.contextmanager
def calls_per_iteration(owner: object, name: str) -> Iterator[Counter[int]]:
    """Count the calls of a function in each iteration of the event loop."""
    loop, function, calls, iteration = asyncio.get_running_loop(), getattr(owner, name), Counter[int](), 0

    def tick() -> None:
        nonlocal handle, iteration
        handle, iteration = loop.call_soon(tick), iteration + 1

    def counted(*arguments: object) -> object:
        calls[iteration] += 1
        return function(*arguments)

    handle = loop.call_soon(tick)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, counted)
        yield calls
    handle.cancel()


def test_server_that_does_not_read_gets_the_first_pongs_and_the_latest(
    signed: SelfSigned | None, run_scenario: RunScenario
) -> None:
    pings = [b"%d" % number for number in range(3 * PONGS_MAX)]

    async def scenario() -> None:
        async with connected(signed) as (connection, wire):
            sending = await blocked_send(connection)
            for start in range(0, len(pings), 30):
                wire.write(b"".join(frame(PING, ping) for ping in pings[start : start + 30]) + frame(TEXT, b"read"))
                assert await connection.recv() == "read"

            assert await asyncio.to_thread(pongs_up_to, pings[-1], wire) == [*pings[:PONGS_MAX], pings[-1]]
            await sending
            wire.write(frame(PING, b"a") + frame(PING, b"b"))
            assert await asyncio.to_thread(pongs_up_to, b"b", wire) == [b"a", b"b"]

    run_scenario(scenario)


def test_compressed_burst_is_decompressed_as_the_queue_empties(
    signed: SelfSigned | None, run_scenario: RunScenario
) -> None:
    packer, message = zlib.compressobj(wbits=-15), bytes(500_000)
    packed = frame(BINARY | COMPRESSED, (packer.compress(message) + packer.flush(zlib.Z_SYNC_FLUSH))[:-4])

    async def scenario() -> None:
        async with connected(signed, compression="deflate") as (connection, wire):
            write_and_close(wire, packed * 60 + GOODBYE)
            await until(lambda: connection.buffered)
            assert connection.is_behind()
            # The rest outlasts the connection, and a callback that sends doesn't wait for it.
            connection.abort()
            with pytest.raises(ConnectionClosed):
                await connection.send("reply")

            for _ in range(60):
                assert connection.buffered < 30
                assert await connection.recv() == message
            rest, closed = await received(connection)
            assert (rest, closed.rcvd.code) == ([], 4321)

    run_scenario(scenario)


def test_data_after_the_final_compressed_block_is_rejected(run_scenario: RunScenario) -> None:
    """zlib would keep all of it, and `max_size` only counts what is decompressed."""
    endless = frame(TEXT ^ FIN | COMPRESSED, zlib.compress(b"a", wbits=-15)) + frame(0, bytes(1000)) * 20

    async def scenario() -> None:
        async with connected(compression="deflate") as (connection, wire):
            write_and_close(wire, endless)
            messages, closed = await received(connection)
            assert (messages, closed.sent.code) == ([], 1002)

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["pings", "pongs", "fragments", "text pings"])
def test_flood_of_frames_takes_turns(name: str, signed: SelfSigned | None, run_scenario: RunScenario) -> None:
    unit = {"pings": frame(PING), "pongs": frame(PONG), "fragments": frame(0), "text pings": frame(TEXT, b"?")}[name]
    first, last = (frame(TEXT ^ FIN), frame(FIN, b"end")) if name == "fragments" else (b"", frame(TEXT, b"end"))
    parser = (Protocol, "recv_frame")

    async def scenario() -> None:
        async with connected(signed, text_pongs={"?": ""}) as (connection, wire):
            wire.write(first + unit * 4000 + last)
            assert await connection.recv() == "end"

            with calls_per_iteration(*parser) as calls:
                wire.write(first + unit * 15_000 + last)
                assert await connection.recv() == "end"
            assert calls.total() >= 15_000
            assert max(calls.values()) < 5000

            write_and_close(wire, first + unit * 15_000 + last + GOODBYE)
            messages, closed = await received(connection)
            assert (messages, closed.rcvd.code) == (["end"], 4321)

    run_scenario(scenario)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("middle_frames", [0, 1])
def test_only_the_middle_frames_of_messages_count_as_a_flood(
    middle_frames: int, tmp_path: Path, run_scenario: RunScenario
) -> None:
    """Some servers end each message with an empty frame. One TLS record arrives in one read."""
    message = frame(TEXT ^ FIN, b"text") + frame(0) * middle_frames + frame(FIN)

    async def scenario() -> None:
        async with connected(SelfSigned(tmp_path / "server"), queue=5000) as (connection, wire):
            with calls_per_iteration(FlowControl, "_parse_rest") as turns:
                wire.write(message * 1000)
                assert [await connection.recv() for _ in range(1000)] == ["text"] * 1000
                await asyncio.sleep(0)
            assert turns.total() == middle_frames

    run_scenario(scenario)


@pytest.mark.parametrize("usual", [SMALL_SLICE_BYTES, 4 * SMALL_SLICE_BYTES])
def test_slices_are_small_until_a_flood_is_over(usual: int) -> None:
    flood, message, slices = b"!", b" ", []

    class Parser(FlowControl):
        def _parse(self, data: bytes, start: int, stop: int) -> int:
            slices.append(stop - start)
            self.other_frames += data.count(flood, start, stop)
            return stop

    async def scenario() -> None:
        async def largest_slice(content: bytes, then_wait_s: float) -> int:
            slices.clear()
            parser.data_received(content * 2 * usual)
            await asyncio.sleep(then_wait_s)
            return max(slices)

        parser = Parser()
        parser._slice_bytes = usual
        parser.connection_made(Mock())
        for _ in range(2):
            assert await largest_slice(flood, 60) == usual
            # Neither silence alone nor messages within a flood end it.
            assert {await largest_slice(content, 2) for content in [flood, message] * 5} == {SMALL_SLICE_BYTES}
            await asyncio.sleep(2)
            assert [await largest_slice(message, 0) for _ in range(2)] == [SMALL_SLICE_BYTES, usual]

    with VirtualTime() as clock:
        clock.run(scenario())


@pytest.mark.sampled(every=3)
def test_held_back_data_stays_with_its_connection(signed: SelfSigned | None, run_scenario: RunScenario) -> None:
    async def scenario() -> None:
        async with connected(signed) as (a, to_a), connected(signed) as (b, to_b):
            for _ in range(2):
                to_a.write(frame(PONG, b"1234") * 1500 + frame(TEXT, b"a"))
                to_b.write(frame(PONG, b"1234") * 1500 + frame(TEXT, b"b"))
                assert (await a.recv(), await b.recv()) == ("a", "b")

    run_scenario(scenario)


@pytest.mark.slow
def test_flood_of_informational_responses_takes_turns(run_scenario: RunScenario) -> None:
    async def scenario() -> None:
        with calls_per_iteration(handshake, "header_fields") as calls:
            async with connected(before=b"HTTP/1.1 100 X\r\n\r\n" * 50_000) as (connection, _):
                assert connection.is_open
        assert max(calls.values()) < 5000

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["reset", "invalid frame"])
def test_loss_during_a_blocked_send_logs_nothing(
    ending: str, run_scenario: RunScenario, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with connected() as (connection, wire):
            (await blocked_send(connection)).cancel()
            if ending == "reset":
                wire.sock.close()
            else:
                wire.write(frame(FIN | 3))
            await received(connection)

    run_scenario(scenario)
    collect_garbage()

    assert not [text for text in caplog.messages if "ConnectionClosed" in text or "WSProtocolError" in text]


def test_blocked_send_reports_the_loss(signed: SelfSigned | None, run_scenario: RunScenario) -> None:
    async def scenario() -> None:
        async with connected(signed) as (connection, wire):
            sending = await blocked_send(connection)
            wire.sock.close()
            with pytest.raises(ConnectionClosed):
                await sending

    run_scenario(scenario)


def test_long_error_page_logs_nothing(signed: SelfSigned | None, run_scenario: RunScenario) -> None:
    page, errors = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 3000\r\n\r\n" + bytes(3000), []

    async def scenario() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context))
        with pytest.raises(InvalidStatus, match="503"):
            async with connected(signed, before=page):
                pass
        await asyncio.sleep(0.01)

    run_scenario(scenario)

    assert not errors
