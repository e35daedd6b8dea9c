"""A stopping or starting node tells clients that it has not carried out their calls, so they may try another one."""

import asyncio
import socket
from pathlib import Path

import pytest

from pydrm import Client, Hold, Resource, ResourceManager, Unavailable
from pydrm.admin import AdminServer
from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S, until


def manager(received: list[str | bytes], may_return: asyncio.Event) -> ResourceManager:
    drm = ResourceManager(cluster="test", node="a", lease_ttl=60)

    @drm.handler
    async def echo(hold: Hold) -> None:
        async def send(data: str | bytes) -> None:
            received.append(data)
            await may_return.wait()

        hold.on_send(send)
        if hold.resource.id == "open":
            hold.ready()
        await asyncio.Event().wait()

    return drm


def test_send_fails_over_from_a_node_that_is_stopped_or_has_not_joined(tmp_path: Path) -> None:
    async def scenario(ports: Ports) -> None:
        received, may_return = list[str | bytes](), asyncio.Event()
        may_return.set()
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "ab"}
        starting = ResourceManager(cluster="test", node="a", bind=peers["a"], peers=peers, data_dir=tmp_path)
        start = asyncio.create_task(starting.start())
        stopped, running = manager([], may_return), manager(received, may_return)
        first, second, third = (AdminServer(drm, "127.0.0.1:0") for drm in (stopped, starting, running))
        async with running, first, second, third:
            await running.add(Resource("open", kind="echo"))

            await asyncio.to_thread(Client([first.url, second.url, third.url], timeout=PATIENCE_S).send, "open", "hi")

        await starting.stop()
        await asyncio.gather(start, return_exceptions=True)
        assert received == ["hi"]

    with Ports() as ports:
        asyncio.run(scenario(ports))


def test_stop_fails_waiting_and_new_calls_as_unsent_and_waits_for_running_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pydrm.manager.lifecycle.calls.FINISH_TIMEOUT_S", PATIENCE_S)
    monkeypatch.setitem(ResourceManager.__init__.__kwdefaults__, "drain_timeout", 1.0)

    async def scenario() -> None:
        received, may_return = list[str | bytes](), asyncio.Event()
        drm = manager(received, may_return)
        await drm.start()
        await drm.add(Resource("open", kind="echo"), Resource("opening", kind="echo"))
        waiting = asyncio.create_task(drm.send("opening", "late", timeout=PATIENCE_S))
        running = asyncio.create_task(drm.send("open", "early", timeout=PATIENCE_S))
        await until(lambda: received)

        stop = asyncio.create_task(drm.stop())
        for call in (waiting, drm.clear_checkpoint("open")):
            with pytest.raises(Unavailable, match="this node is stopping") as raised:
                await call
            assert raised.value.unsent
        assert not stop.done()
        may_return.set()
        await asyncio.gather(stop, running, return_exceptions=True)

    asyncio.run(scenario())


def test_admin_server_responds_to_a_client_that_connected_before_it_stopped() -> None:
    async def scenario() -> None:
        server = AdminServer(manager([], asyncio.Event()), "127.0.0.1:0")
        await server.start()
        body = b'{"id": "r", "text": "hi"}'
        head = b"POST /v1/send HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n"
        # The event loop does not run in between, so the connection is still in the backlog.
        with socket.create_connection(("127.0.0.1", int(server.url.rpartition(":")[2]))) as client:
            client.sendall(head % len(body) + b"\r\n" + body)

            await server.stop()

            assert b'"reason":"unsent"' in client.makefile("rb").read()

    asyncio.run(scenario())
