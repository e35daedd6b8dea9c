"""The reason for a `reconnect` reaches the history, although the next report follows at once."""

import asyncio

from aiohttp import web

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def accept(request):
    await (socket := web.WebSocketResponse()).prepare(request)
    await socket.receive()
    return socket


@with_cluster
async def test_each_reason_is_in_the_history(cluster):
    drm, _ = await cluster.start_pair(lambda drm: None)
    await drm.add(Resource("btc", kind="websocket", url=f"ws://{await cluster.serve_http(accept)}/"))
    reasons = ["a new key", "a test", "another test"]

    for reason in reasons:
        await asyncio.sleep(10)
        await drm.reconnect("btc", reason=reason)
    await asyncio.sleep(10)

    texts = [entry["text"] for entry in drm.history("btc")]
    assert texts[-3:] == [f"reopened on a: {reason}" for reason in reasons]
