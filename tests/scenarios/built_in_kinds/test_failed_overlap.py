"""With `overlap`, a new definition that fails is shown, and takes over once the old one keeps failing."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("give_up_after", [0, 10])
@with_cluster
async def test_previous_definition_only_lasts_as_long_as_it_works(cluster, give_up_after):
    sockets, paths = [], {"/old"}

    async def respond(request):
        if request.path not in paths:
            return web.Response(status=404)
        sockets.append(socket := web.WebSocketResponse())
        await socket.prepare(request)
        await socket.receive()
        return socket

    drm, address = await cluster.start_node(lambda drm: None), await cluster.serve_http(respond)
    for path in ("old", "new"):
        await drm.add(Websocket("feed", url=f"ws://{address}/{path}", overlap=True, give_up_after=give_up_after))
        await asyncio.sleep(30)

    assert drm.resource("feed")["state"] == "open"
    assert "the new one fails: refused with HTTP status 404" in drm.resource("feed")["detail"]

    await sockets[0].close()
    await asyncio.sleep(30)
    assert (drm.resource("feed")["state"], len(sockets)) == ("open", 2)

    paths.clear()
    await sockets[1].close()
    await asyncio.sleep(60)

    assert drm.resource("feed")["cause"] == "the server responded with HTTP 404"
    assert [row["id"] for row in drm.status()["failing"]["longest"]] == ["feed"]


@with_cluster
async def test_failing_callback_does_not_make_a_brief_disconnect_final(cluster):
    transports = []

    async def respond(request):
        if request.path != "/old":
            return web.Response(status=404)
        transports.append(request.transport)
        await (socket := web.WebSocketResponse()).prepare(request)
        for _ in range(5):
            await socket.send_str("tick")
        await socket.receive()
        return socket

    async def store(message):
        raise RuntimeError("the database is down")

    drm = await cluster.start_node(lambda drm: drm.on_message(store, on_error="skip"))
    address = await cluster.serve_http(respond)
    for path in ("old", "new"):
        await drm.add(Websocket("feed", url=f"ws://{address}/{path}", overlap=True, on_message="store"))
        await asyncio.sleep(30)

    transports[0].abort()
    await asyncio.sleep(30)

    assert [transport.is_closing() for transport in transports] == [True, False]
