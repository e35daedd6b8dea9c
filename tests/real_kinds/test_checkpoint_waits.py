"""The warning about a callback that waits for each message's checkpoint."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Resource, Websocket
from tests.real_kinds.cluster import with_cluster


@pytest.mark.parametrize(
    ("gap_s", "every", "options", "warnings"),
    [(0.1, 1, {}, 1), (2, 1, {}, 0), (0.1, 10, {}, 0), (0.1, 1, {"batch": 5, "on_error": "retry"}, 0)],
)
@with_cluster
async def test_warning_needs_a_wait_for_each_message(cluster, gap_s, every, options, warnings):
    async def feed(request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        for number in range(1000):
            await socket.send_str(str(number))
            await asyncio.sleep(gap_s)

    async def save(received):
        message = received[-1] if options else received
        if int(message.data) % every == 0:
            await message.checkpoint(message.data)

    drm = await cluster.start_node(lambda drm: drm.on_message("save", **options)(save))
    await drm.add(Websocket("feed", url=f"ws://{await cluster.serve_http(feed)}/", on_message="save"))
    await asyncio.sleep(15)

    assert len(cluster.logged("checkpoint.awaited")) == len(cluster.records) == warnings


@with_cluster
async def test_custom_kinds_get_one_warning_per_node(cluster):
    async def feed(hold):
        hold.ready()
        for number in range(1000):
            await hold.checkpoint(number)

    drm = await cluster.start_node(lambda drm: drm.handler("feed")(feed))
    await drm.add(Resource("one", kind="feed"), Resource("two", kind="feed"))
    await asyncio.sleep(15)

    assert len(cluster.logged("checkpoint.awaited")) == 1
