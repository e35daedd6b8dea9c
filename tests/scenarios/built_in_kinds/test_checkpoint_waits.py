"""The warning about code that waits for each message's checkpoint."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("kind", "gap_s", "every", "options", "warnings"),
    [
        pytest.param("websocket", 0.1, 1, {}, 1, id="each message"),
        pytest.param("websocket", 1.2, 1, {}, 0, id="slow feed"),
        pytest.param("websocket", 0.1, 3, {}, 0, id="some messages"),
        pytest.param("websocket", 0.1, 1, {"batch": 5, "on_error": "retry"}, 0, id="batches"),
        pytest.param("custom", 0.1, 1, {}, 1, id="each message of a deliverer"),
    ],
)
@with_cluster
async def test_warning_needs_a_wait_for_each_message(cluster, kind, gap_s, every, options, warnings):
    async def feed(send):
        for number in itertools.count():
            await send(str(number))
            await asyncio.sleep(gap_s)

    async def respond(request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await feed(socket.send_str)

    def register(drm):
        @drm.handler("custom", guarded=True)
        async def custom(hold):
            hold.ready()
            await feed(hold.deliverer("save"))

        @drm.on_message("save", **options)
        async def save(received):
            message = received[-1] if options else received
            if int(message.data) % every == 0:
                await message.checkpoint(message.data)

    drm = await cluster.start_node(register)
    await drm.add(Resource("feed", kind=kind, url=f"ws://{await cluster.serve_http(respond)}/", on_message="save"))
    await asyncio.sleep(15)

    assert [record.event_name for record in cluster.records] == ["checkpoint.awaited"] * warnings


@pytest.mark.parametrize("interval", [0.2, 1])
@with_cluster
async def test_custom_kinds_get_one_warning_per_node(cluster, interval):
    async def feed(hold):
        hold.ready()
        for number in itertools.count():
            await hold.checkpoint(number)

    drm = await cluster.start_node(lambda drm: drm.handler("feed")(feed), checkpoint_interval=interval)
    await drm.add(Resource("one", kind="feed"), Resource("two", kind="feed"))
    await asyncio.sleep(15 * interval)

    [line] = cluster.logged("checkpoint.awaited")
    assert f"checkpoint_interval ({interval} s); `note_checkpoint`" in line


@with_cluster
async def test_waits_in_other_tasks_cause_no_warning(cluster):
    async def feed(hold):
        hold.ready()
        async with asyncio.TaskGroup() as tasks:
            for number in itertools.count():
                tasks.create_task(hold.checkpoint(number))
                await asyncio.sleep(0.02)

    drm = await cluster.start_node(lambda drm: drm.handler("feed")(feed))
    await drm.add(Resource("one", kind="feed"))
    await asyncio.sleep(12)

    assert cluster.logged("checkpoint.awaited") == []
