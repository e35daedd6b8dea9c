"""`guard_ports`, judged by the server's end of real connections, on asyncio and uvloop."""

import asyncio
import contextlib
import random
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import uvloop

from pydrm import ConfigurationError, Fenced, Hold, Resource, ResourceManager
from pydrm.agent.handles.app_code import guard_ports
from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.guarded import Guarded
from pydrm.agent.handles.interface.kind import guarded_ports
from pydrm.agent.handles.interface.secret_policy import SecretPolicy
from pydrm.handlers.custom import kind_of
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.agent.handles.one_handle import OneHandle
from tests.handlers.self_signed import SelfSigned
from tests.support.waiting import until

RunScenario = Callable[[Callable[[], Awaitable[None]]], None]


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run_scenario(request: pytest.FixtureRequest) -> RunScenario:
    def run(scenario: Any) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(scenario())

    return run


class Server:
    """Counts its connections, and never responds."""

    port = accepted = ended = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        with contextlib.closing(writer), contextlib.suppress(OSError):
            await reader.read()
        self.ended += 1


@contextlib.asynccontextmanager
async def serving(tls: ssl.SSLContext | None = None) -> AsyncIterator[Server]:
    server = Server()
    with contextlib.closing(await asyncio.start_server(server.serve, "127.0.0.1", 0, ssl=tls)) as listening:
        server.port = listening.sockets[0].getsockname()[1]
        yield server


def hold_with(handler: object, *ports: int) -> Held:
    kind = kind_of("sdk", handler, clock=SystemClock(), random=random.Random(7), guarded=True, guard_ports=ports)
    return Held(kind, Resource("r1", kind="sdk"))


async def by_streams(port: int, tls: ssl.SSLContext) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls, local_addr=("127.0.0.1", 0))
    with contextlib.closing(writer):
        await reader.read()


async def by_aiohttp(port: int, tls: ssl.SSLContext) -> None:
    async with aiohttp.ClientSession() as session:
        await session.post(f"https://127.0.0.1:{port}", ssl=tls)


async def by_a_thread_that_wraps_its_socket(port: int, tls: ssl.SSLContext) -> None:
    def read() -> None:
        with tls.wrap_socket(socket.create_connection(("127.0.0.1", port), 60), server_hostname="127.0.0.1") as sock:
            sock.recv(1)

    await asyncio.to_thread(read)


async def by_a_thread_that_connects_a_tls_socket(port: int, tls: ssl.SSLContext) -> None:
    def read() -> None:
        with tls.wrap_socket(socket.socket(), server_hostname="127.0.0.1") as sock:
            sock.settimeout(60)
            sock.connect_ex(("127.0.0.1", port))
            sock.recv(1)

    await asyncio.to_thread(read)


@pytest.mark.parametrize(
    "connect",
    [
        by_streams,
        by_aiohttp,
        pytest.param(by_a_thread_that_wraps_its_socket, marks=pytest.mark.linux),  # needs sockets that have an inode
        by_a_thread_that_connects_a_tls_socket,
    ],
)
def test_a_connection_that_the_handler_leaves_open_ends_with_the_hold(
    run_scenario: RunScenario, connect: Any, tmp_path: Path
):
    certificate = SelfSigned(tmp_path / "server")
    tls = ssl.create_default_context(cafile=certificate.certificate)

    async def scenario() -> None:
        tasks = []

        async def handler(hold: Hold) -> None:
            tasks.append(asyncio.create_task(connect(server.port, tls)))
            await until(lambda: server.accepted)
            hold.ready()
            await asyncio.Event().wait()

        async with serving(certificate.context()) as server:
            held = hold_with(handler, server.port)
            await held.until_open()
            assert (held.fence.is_guarded(7), server.ended) == (True, 0)

            await held.release()

            await until(lambda: server.ended and tasks[0].done())
            await asyncio.gather(*tasks, return_exceptions=True)

    run_scenario(scenario)


def test_other_ports_and_other_code_are_left_alone_and_a_leftover_task_cannot_reconnect(run_scenario: RunScenario):
    async def scenario() -> None:
        writers, tasks, ended = [], [], asyncio.Event()

        async def connect(server: Server) -> None:
            writers.append((await asyncio.open_connection("127.0.0.1", server.port))[1])

        async def reconnect() -> None:
            await ended.wait()
            await connect(database)
            await connect(feed)

        async def handler(hold: Hold) -> None:
            await connect(feed)
            await connect(database)
            tasks.append(asyncio.create_task(reconnect()))
            hold.ready()
            await asyncio.Event().wait()

        async with serving() as feed, serving() as database:
            held = hold_with(handler, feed.port)
            await held.until_open()
            await connect(feed)

            await held.end_lease()
            ended.set()

            with pytest.raises(Fenced, match=rf"port {feed.port}.*'r1'"):
                await tasks[0]
            await until(lambda: feed.ended and database.accepted == 2)
            assert (feed.accepted, feed.ended, database.ended) == (2, 1, 0)
            for writer in writers:
                writer.close()
            await until(lambda: feed.ended == database.ended == 2)

    run_scenario(scenario)


def test_a_refused_connection_raises_the_usual_error(run_scenario: RunScenario):
    async def scenario() -> None:
        async def handler(hold: Hold) -> None:
            await asyncio.open_connection(*unused.getsockname())

        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            held = hold_with(handler, unused.getsockname()[1])
            await until(lambda: held.told)
            await held.release()
        assert held.told[0][1].startswith("ConnectionRefusedError")

    run_scenario(scenario)


def test_a_handler_that_is_ready_without_a_guarded_socket_counts_as_unguarded(caplog: pytest.LogCaptureFixture):
    async def scenario() -> None:
        class Hooks:
            async def open(self, hold: Hold) -> None:
                address = ("127.0.0.1", server.port)
                self.sock = await asyncio.get_running_loop().run_in_executor(None, socket.create_connection, address)

            def close(self, hold: Hold) -> None:
                self.sock.close()

        async with serving() as server:
            held = hold_with(Hooks, server.port)
            await held.until_open()
            assert not held.fence.is_guarded(7)

            held.lease.close_at = 0.0

            await until(lambda: server.ended)
            await held.release()

    asyncio.run(scenario())

    assert [record.event_name for record in caplog.records] == ["resource.unguarded", "node.closing_early"]


def test_an_unknown_event_loop_is_rejected(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(asyncio, "get_running_loop", asyncio.AbstractEventLoop)

    with pytest.raises(ConfigurationError, match="asyncio and uvloop"):
        guard_ports.install()


@pytest.mark.parametrize("ports", [443, "443", ["443"], [0], [65_536], [True], None])
def test_invalid_ports_are_rejected(ports: Any):
    async def handler(hold: Hold) -> None: ...

    with pytest.raises(ConfigurationError, match=r"guard_ports.*such as \[443\]"):
        ResourceManager(cluster="orders", node="a").handler("sdk", handler, guard_ports=ports)


def test_a_kind_object_lists_its_ports_in_an_attribute():
    class Kind:
        guard_ports = (443,)

        def validate(self, resource: Resource) -> None: ...
        async def run(self, hold: Hold) -> None: ...

    assert guarded_ports(Guarded(Kind(), SecretPolicy(), lambda hold: None)) == {443}
    with pytest.raises(ConfigurationError, match="attribute"):
        ResourceManager(cluster="orders", node="a").handler("sdk", Kind, guard_ports=[443])


WITHOUT_THE_OPTION = """
import asyncio, socket, pydrm, uvloop

async def main():
    drm = pydrm.ResourceManager(cluster="orders", node="a", lease_ttl=60, stall_timeout=60)
    opened = asyncio.Event()

    @drm.handler("sdk")
    async def sdk(hold):
        opened.set()
        await asyncio.Event().wait()

    async with drm:
        await drm.add(pydrm.Resource("r1", kind="sdk"))
        await opened.wait()
        assert not {"connect", "connect_ex"} & vars(socket.socket).keys()
        assert "create_connection" not in vars(asyncio.get_running_loop())

uvloop.run(main())
"""


@pytest.mark.costly
def test_nothing_is_patched_without_the_option():
    subprocess.run([sys.executable, "-c", WITHOUT_THE_OPTION], check=True, timeout=120, cwd=Path(__file__).parents[4])


def test_connection_of_a_sender_is_guarded(run_scenario: RunScenario) -> None:
    async def scenario() -> None:
        drm, writers = ResourceManager(cluster="orders", node="a"), []
        async with serving() as server:

            async def connect(data: str | bytes) -> None:
                writers.append((await asyncio.open_connection("127.0.0.1", server.port))[1])

            @drm.handler("sdk", guard_ports=[server.port])
            async def sdk(hold: Hold) -> None:
                hold.on_send(connect)
                hold.ready()
                await asyncio.Event().wait()

            async with drm:
                await drm.add(Resource("r1", kind="sdk"))
                await drm.send("r1", "order")
                await drm.remove("r1")
                await until(lambda: server.ended == 1)
            writers[0].close()

    run_scenario(scenario)


def test_reconnector_is_guarded_after_a_reconnect_during_on_assigned(run_scenario):
    async def scenario():
        hooks, writers = HoldHooks(), []

        @hooks.on_assigned
        async def load(hold):
            one.handle.reconnect("new credentials")

        async def connect(why=""):
            writers.append((await asyncio.open_connection("127.0.0.1", server.port))[1])

        async def handler(hold):
            await connect()
            hold.on_reconnect(connect)
            hold.ready()
            await asyncio.Event().wait()

        async with serving() as server:
            one = OneHandle(handler, hooks=hooks)
            one.guard_ports = [server.port]
            await until(lambda: len(writers) == server.accepted == 2)

            one.handle.force_close()

            await until(lambda: server.ended == 2)
            await asyncio.wait([one.task])
            for writer in writers:
                writer.close()
        assert len(one.runs) == 1

    run_scenario(scenario)


@pytest.mark.slow
def test_ports_are_rejected_if_threads_inherit_contexts():
    """A pool's thread would keep a handler's context, and the guard would cut off the app's own connections."""
    program = """
import pydrm
async def feed(hold): ...
drm = pydrm.ResourceManager(cluster="orders", node="a")
drm.handler("plain", feed)
print("registered")
drm.handler("sdk", feed, guard_ports=[443])
"""
    command = [sys.executable, "-X", "thread_inherit_context=1", "-c", program]

    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert ran.stdout == "registered\n"
    assert "set PYTHON_THREAD_INHERIT_CONTEXT=0" in ran.stderr
