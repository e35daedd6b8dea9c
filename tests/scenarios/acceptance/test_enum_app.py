"""An app with Pydantic enums gives the same results with the fixtures, on one node, and behind two web workers."""

import asyncio
from contextlib import asynccontextmanager, closing

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.scenarios.acceptance import enum_app
from tests.scenarios.acceptance.web_server import Server
from tests.support.waiting import until

# The header of a shop's connection, and the event that its webhook gets.
EXPECTED = ("eu", {"type": "orders.created", "place": "eu/5"})


@asynccontextmanager
async def third_party():
    """Yield the address of the shops' feeds and webhooks, and the result for each shop."""
    regions, results = {}, {}

    async def respond(request):
        shop = request.path[1:]
        if request.method == "POST":
            if (event := await request.json()).pop("shop") == shop:
                results[shop] = (regions[shop], event)
            return web.Response()
        regions[shop] = request.headers["X-Region"]
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.send_str("orders.created")
        await socket.receive()
        return socket

    async with RawTestServer(respond) as server:
        yield f"127.0.0.1:{server.port}", results


def test_with_the_fixtures(pydrm_connect, pydrm_message):
    _, feed = enum_app.resources("ann", "localhost")
    connect = pydrm_connect(**feed.to_dict())
    message = pydrm_message("orders.created", hold=connect.hold)

    asyncio.run(enum_app.login(connect))
    asyncio.run(enum_app.forward(message))

    [(topic, event)] = message.published
    assert (topic, event.pop("shop")) == ("orders.created", "ann")
    assert (connect.headers["X-Region"], event) == EXPECTED


def test_on_one_node(pydrm_node):
    async def run():
        async with third_party() as (address, results), pydrm_node.on_this_loop(enum_app.drm):
            await enum_app.drm.add(enum_app.resources("ann", address))
            await until(lambda: results)
        return results

    assert asyncio.run(run()) == {"ann": EXPECTED}


def test_behind_two_web_workers(tmp_path, monkeypatch):
    """One worker runs the node, so the other one's shop is added through it."""
    options = ["--port", "0", "--workers", "2", "--timeout-worker-healthcheck", "30"]

    async def run():
        async with third_party() as (address, results):
            monkeypatch.setenv("SHOP_SERVER", address)
            with closing(Server(tmp_path, ["uvicorn", f"{enum_app.__name__}:app", *options], with_data_dir=True)):
                await until(lambda: len(results) == 2)
        return list(results.values())

    assert asyncio.run(run()) == [EXPECTED, EXPECTED]
