"""
Each custom kind of the manual and the examples shows a dropped connection to a real server, and then receives again.

tests/scenarios/sdks covers those that need aio-pika or discord.py. Each function below starts a server, and returns its
port and a function that publishes a text.
"""

import asyncio
import contextlib
import importlib
from types import SimpleNamespace

import pytest
from aiohttp import web
from websockets.asyncio.server import broadcast, serve

from pydrm import Resource, ResourceManager
from tests.scenarios.docs.pages import blocks
from tests.support import servers
from tests.support.libraries import client_library
from tests.support.load_balancer import LoadBalancer
from tests.support.waiting import PATIENCE_S, until


async def tcp(stack, directory):
    writers = []

    async def publish(text):
        if writers:
            writers[-1].write(f"{text}\n".encode())

    def accept(reader, writer):
        writers.append(stack.enter_context(contextlib.closing(writer)))

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    stack.callback(server.close)
    return server.sockets[0].getsockname()[1], publish


async def websocket(stack, directory):
    async def publish(text):
        broadcast(server.connections, text)

    server = await stack.enter_async_context(serve(lambda connection: connection.wait_closed(), "127.0.0.1", 0))
    return server.sockets[0].getsockname()[1], publish


async def socket_io(stack, directory):
    server = client_library("socketio", "python-socketio").AsyncServer(async_mode="aiohttp")
    app = web.Application()
    server.attach(app)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return runner.addresses[0][1], lambda text: server.emit("price", text)


async def mosquitto(stack, directory):
    port = stack.enter_context(servers.mosquitto(directory)).port
    client = await stack.enter_async_context(client_library("aiomqtt", "aiomqtt").Client("127.0.0.1", port))
    return port, lambda text: client.publish("feed", text, qos=1)


async def postgres(stack, directory):
    port = stack.enter_context(servers.postgres(directory)).port
    psycopg = client_library("psycopg", "psycopg[binary]")
    connection = await psycopg.AsyncConnection.connect(host="127.0.0.1", port=port, user="postgres", autocommit=True)
    stack.push_async_callback(connection.close)
    return port, lambda text: connection.execute("SELECT pg_notify('feed', %s)", [text])


def register(drm, where, kind, port, received):
    def store(data, token=None):
        received.append(str(data))

    async def store_async(data, token=None):
        store(data)

    if where == "examples":
        importlib.import_module(f"examples.{kind}").register(drm, SimpleNamespace(put=store_async))
    else:
        [code] = [one.code for one in blocks("python") if one.page == where and f"def {kind}(" in one.code]
        names = {"drm": drm, "store": store_async if "await store" in code else store, "store_all": store_async}
        exec(code.replace("[443]", f"[{port}]"), names)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "kind", "server"),
    [
        ("docs/custom-kinds.md", "lines", tcp),
        ("docs/wrap-an-sdk.md", "ticks", websocket),
        ("docs/wrap-an-sdk.md", "prices", socket_io),
        ("examples", "lines", tcp),
        ("examples", "mqtt", mosquitto),
        ("examples", "postgres_listen", postgres),
    ],
)
def test_dropped_connection_is_shown_and_replaced(where, kind, server, tmp_path):
    drm = ResourceManager(cluster="docs", node="a", lease_ttl=60, stall_timeout=60)
    received = []

    def state():
        return drm.resource("feed")["state"]

    async def assert_receives(publish, text):
        async with asyncio.timeout(PATIENCE_S):
            while not any(text in one for one in received):
                await publish(text)
                await asyncio.sleep(0.05)
        await until(lambda: state() == "open")

    async def scenario():
        async with contextlib.AsyncExitStack() as stack:
            server_port, publish = await server(stack, tmp_path)
            balancer = await stack.enter_async_context(LoadBalancer(server_port))
            port = balancer.port
            register(drm, where, kind, port, received)
            await stack.enter_async_context(drm)
            addresses = {"url": f"ws://127.0.0.1:{port}", "dsn": f"host=127.0.0.1 port={port} user=postgres"}
            await drm.add(Resource("feed", kind=kind, host="127.0.0.1", port=port, topic="feed", **addresses))
            await assert_receives(publish, "before")

            await balancer.interrupt(state)

            await assert_receives(publish, "after")

    asyncio.run(scenario())
