"""The connection interface."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.server import ServerConnection, serve

from pydrm.agent.handles.interface.message import Message
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.testing.held.handle import Held
from tests.handlers.self_signed import SelfSigned
from tests.support.waiting import PATIENCE_S, until


def run_scenario(scenario: Callable[[], Awaitable[None]]) -> None:
    async def limited() -> None:
        async with asyncio.timeout(PATIENCE_S):
            await scenario()

    asyncio.run(limited())


class Server:
    """
    Attributes:
        asked: The headers of each handshake.
        gone: How many clients have gone.
    """

    def __init__(self) -> None:
        self.url = ""
        self.asked: list[Any] = []
        self.gone = 0

    @contextlib.asynccontextmanager
    async def run(
        self, talk: Callable[[ServerConnection], Awaitable[None]] | None = None, **options: Any
    ) -> AsyncIterator[Server]:
        async def handle(connection: ServerConnection) -> None:
            self.asked.append(connection.request.headers)
            try:
                if talk is not None:
                    await talk(connection)
            finally:
                await connection.wait_closed()
                self.gone += 1

        async with serve(handle, "127.0.0.1", 0, **options) as listening:
            port = next(iter(listening.sockets)).getsockname()[1]
            self.url = f"{'wss' if 'ssl' in options else 'ws'}://127.0.0.1:{port}/"
            yield self


def kind() -> WebsocketKind:
    return WebsocketKind(Callbacks())


def resource(url: str, **fields: Any) -> Resource:
    return Resource("r1", kind="websocket", url=url, **fields)


# --- what a hold rests on --------------------------------------------------------------------------------------------


def test_fence_closes_a_tls_connection(tmp_path: Path) -> None:
    async def scenario() -> None:
        own = SelfSigned(tmp_path / "own")
        async with Server().run(ssl=own.context()) as server:
            held = Held(kind(), resource(server.url, tls_ca=str(own.certificate)))
            await held.until_open()

            held.lease.deadline = 0.0
            held.fence.force_close(held.hold.token)
            await until(lambda: server.gone == 1)

            await asyncio.wait({held.task})
            assert len(server.asked) == 1

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("politely", [True, False])
def test_connection_closes_while_reading_is_paused(politely: bool) -> None:
    """The callback does not return, so reading has stopped, and the close frame waits behind unread messages."""

    async def scenario() -> None:
        async def flood(connection: ServerConnection) -> None:
            with contextlib.suppress(Exception):
                while True:
                    await connection.send("x" * 1000)

        callbacks = Callbacks()
        at_work = asyncio.Event()

        async def stay(message: Message) -> None:
            at_work.set()
            await asyncio.Event().wait()

        callbacks.register("stay", stay)
        async with Server().run(flood) as server:
            held = Held(WebsocketKind(callbacks), resource(server.url, on_message="stay", queue=1))
            await at_work.wait()
            await (held.release(close_timeout_s=30) if politely else held.end_lease())

            assert held.fence.tokens() == []
            assert Condition.STUCK not in held.conditions
            await until(lambda: server.gone == 1)

    run_scenario(scenario)


# --- messages --------------------------------------------------------------------------------------------------------


def test_messages_are_sent_with_tls_although_the_server_answers_none(tmp_path: Path) -> None:
    async def scenario() -> None:
        own, got = SelfSigned(tmp_path / "own"), []

        async def listen(connection: ServerConnection) -> None:
            async for message in connection:
                got.append(message)

        async with Server().run(listen, ssl=own.context(), ping_interval=None) as server:
            held = Held(kind(), resource(server.url, tls_ca=str(own.certificate), subscribe=[*"abc"]))
            await held.until_open()
            for message in "def":
                await held.hold.send(message)
            await until(lambda: len(got) >= 6)
            await held.release()

        assert (got, len(server.asked)) == ([*"abcdef"], 1)

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("tls", [False, True])
def test_bursts_arrive_whole_both_ways_while_each_side_stops_reading(tmp_path: Path, tls: bool) -> None:
    """The bursts exceed all buffers. Pings continue meanwhile, and the close is graceful."""

    async def scenario() -> None:
        own, callbacks, reads = SelfSigned(tmp_path / "own"), Callbacks(), asyncio.Event()
        burst, got, codes = [bytes([number]) * 500_000 for number in range(80)], [], []

        async def note(message: Message) -> None:
            await reads.wait()
            got.append(message.data)

        async def echo(connection: ServerConnection) -> None:
            async for message in connection:
                await connection.send(message)
            codes.append(connection.close_code)

        callbacks.register("note", note)
        async with Server().run(echo, max_queue=1, **({"ssl": own.context()} if tls else {})) as server:
            fields = {"tls_ca": str(own.certificate)} if tls else {}
            definition = resource(server.url, on_message="note", queue=1, ping_interval=0.05, **fields)
            held = Held(WebsocketKind(callbacks), definition)
            await held.until_open()
            for message in burst:
                sending = asyncio.create_task(held.hold.send(message))
                await asyncio.wait({sending}, timeout=0.2)
                if not sending.done():
                    reads.set()
                await sending
            reads.set()
            await until(lambda: len(got) == len(burst))
            await held.release()

        assert (got == burst, codes) == (True, [1000])

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("frames", "delivered", "code"),
    [
        (b"\x01\x01\xc3\x89\x00\x00\x00\x80\x01\xa4\x02\x01x\x80\x01y\x88\x02\x03\xe9", ["a", "ä", b"xy"], 1001),
        (b"\x81\x01\xff\x81\x01b", ["a"], 1007),
        (b"\x01\x03xxx\x80\x03xxx\x81\x01b", ["a"], 1009),
        (b"\x80\x01x", ["a"], 1002),
    ],
    ids=["a letter in fragments around a ping", "no UTF-8", "fragments above max_size", "a fragment of nothing"],
)
def test_messages_are_delivered_up_to_the_frame_that_ends_the_connection(frames, delivered, code) -> None:
    async def scenario() -> None:
        got, codes, callbacks = [], [], Callbacks()

        async def note(message: Message) -> None:
            got.append(message.data)

        async def talk(connection: ServerConnection) -> None:
            if len(server.asked) == 1:
                await connection.recv()
                connection.transport.write(b"\x81\x01a" + frames)
                await connection.wait_closed()
                codes.append(connection.close_code)

        callbacks.register("note", note)
        async with Server().run(talk) as server:
            held = Held(WebsocketKind(callbacks), resource(server.url, on_message="note", max_size=5, subscribe="go"))
            await until(lambda: len(server.asked) >= 2)
            await held.release()

        assert (got, codes) == (delivered, [code])

    run_scenario(scenario)


# --- the handshake ---------------------------------------------------------------------------------------------------


def test_a_certificate_for_another_name_is_refused(tmp_path: Path) -> None:
    async def scenario() -> None:
        own = SelfSigned(tmp_path / "own")
        async with Server().run(ssl=own.context()) as server:
            url = server.url.replace("127.0.0.1", "localhost")
            held = Held(kind(), resource(url, tls_ca=str(own.certificate)))
            await until(lambda: held.handle.condition is Condition.RETRYING)

            assert "CERTIFICATE_VERIFY_FAILED" in held.handle.detail
            assert server.asked == []
            await held.release()

    run_scenario(scenario)


def test_connection_lost_before_the_handshake_response_fails() -> None:
    async def scenario() -> None:
        async def close_after_flush(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            writer.close()

        async with await asyncio.start_server(close_after_flush, "127.0.0.1", 0) as listening:
            port = listening.sockets[0].getsockname()[1]
            held = Held(kind(), resource(f"ws://127.0.0.1:{port}/"))
            await until(lambda: held.handle.condition is Condition.RETRYING)

            assert held.handle.detail.startswith("cannot connect: ")
            await held.release()

    run_scenario(scenario)


@pytest.mark.parametrize("answer", ["Sec-WebSocket-Protocol: v9", "Sec-WebSocket-Extensions: permessage-deflate"])
def test_server_choosing_an_unoffered_option_is_rejected(answer: str) -> None:
    async def scenario() -> None:
        async def choose(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            from websockets.utils import accept_key

            lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            key = next(line.split(": ")[1] for line in lines if line.lower().startswith("sec-websocket-key"))
            head = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            writer.write(f"{head}Sec-WebSocket-Accept: {accept_key(key)}\r\n{answer}\r\n\r\n".encode())
            with contextlib.suppress(ConnectionError):
                await reader.read()
            writer.close()

        async with await asyncio.start_server(choose, "127.0.0.1", 0) as listening:
            port = listening.sockets[0].getsockname()[1]
            held = Held(kind(), resource(f"ws://127.0.0.1:{port}/", subprotocols=["v1"]))
            await until(lambda: held.handle.condition is Condition.RETRYING)

            assert held.handle.detail.startswith("cannot connect: ")
            await held.release()

    run_scenario(scenario)


def test_url_credentials_and_a_custom_user_agent_are_sent_once_as_headers() -> None:
    async def scenario() -> None:
        async with Server().run() as server:
            url = server.url.replace("ws://", "ws://me:p%40ss@")
            held = Held(kind(), resource(url, headers={"user-agent": "mine"}))
            await held.until_open()
            await held.release()

            [asked] = server.asked
            assert asked["Authorization"] == "Basic bWU6cEBzcw=="
            assert asked.get_all("User-Agent") == ["mine"]
            assert asked.get_all("Host") == [server.url.removeprefix("ws://").rstrip("/")]

    run_scenario(scenario)
