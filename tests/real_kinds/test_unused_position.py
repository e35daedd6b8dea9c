"""The warning about an `on_connect` hook that removes `{checkpoint}` from its request."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import HttpStream, Websocket
from tests.real_kinds.cluster import with_cluster


async def warnings_about(cluster, hook, kind=Websocket, query="?after={checkpoint}", **fields):
    """Run two feeds, whose server ends each connection after one new message."""
    numbers = itertools.count(1)

    async def serve(request):
        number = next(numbers)
        if kind is HttpStream:
            return web.Response(text=f'id: {number}\ndata: {{"n": {number}}}\n\n', content_type="text/event-stream")
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.send_json({"n": number})
        await asyncio.sleep(6)
        await socket.close()
        return socket

    def register(drm):
        drm.on_connect("hook")(hook)

        @drm.on_message("save")
        async def save(message):
            pass

    drm = await cluster.start_node(register)
    url = f"{'ws' if kind is Websocket else 'http'}://{await cluster.serve_http(serve)}/feed{query}"
    fields = {"checkpoint_field": "n", "decode": "json", "on_connect": "hook", "on_message": "save"} | fields
    await drm.add(*(kind(id, url=url, **{name: value for name, value in fields.items() if value}) for id in "ab"))
    await asyncio.sleep(30)
    assert next(numbers) > 6
    return cluster.logged("checkpoint.unused")


async def without_query(connect):
    connect.url = connect.url.partition("?")[0]


@pytest.mark.parametrize("kind", [Websocket, HttpStream])
@with_cluster
async def test_replaced_url_is_reported_once(cluster, kind):
    [warning] = await warnings_about(cluster, without_query, kind)

    assert warning.startswith("on_connect 'hook' replaces the {checkpoint} in url, so the feed doesn't resume")


@with_cluster
async def test_hook_that_alternates_between_endpoints_is_reported(cluster):
    paths = {id: itertools.cycle("12") for id in "ab"}

    async def fallback(connect):
        connect.url = connect.url.partition("?")[0] + next(paths[connect.resource.id])

    assert len(await warnings_about(cluster, fallback)) == 1


@with_cluster
async def test_replaced_subscribe_is_reported(cluster):
    async def subscribe(connect):
        connect.subscribe = {"op": "subscribe"}

    [warning] = await warnings_about(cluster, subscribe, query="", subscribe={"after": "{checkpoint}"})

    assert "{checkpoint} in subscribe" in warning


async def keeps_url(connect):
    connect.headers["Authorization"] = "Bearer secret"


async def in_header(connect):
    await without_query(connect)
    connect.headers["X-From"] = hex((connect.hold.last_checkpoint or 0) + 1)


async def in_login(connect):
    await without_query(connect)
    await (await connect.open()).send({"after": connect.hold.last_checkpoint})


async def for_callback(connect):
    connect.state["url"] = connect.url
    await without_query(connect)


async def for_interceptor(connect):
    await without_query(connect)
    connect.intercept(lambda data: None)


async def as_generator(connect):
    await without_query(connect)
    yield


async def from_database(connect):
    await without_query(connect)
    connect.hold.resume_from(1)


async def rounded_down(connect):
    await without_query(connect)
    connect.url += f"?page={(connect.hold.last_checkpoint or 0) // 100}"


@pytest.mark.parametrize(
    "hook", [keeps_url, in_header, in_login, for_callback, for_interceptor, as_generator, from_database, rounded_down]
)
@with_cluster
async def test_hook_that_may_pass_the_position_is_not_reported(cluster, hook):
    assert await warnings_about(cluster, hook) == []


@with_cluster
async def test_stream_that_resumes_by_its_event_id_is_not_reported(cluster):
    assert await warnings_about(cluster, without_query, HttpStream, checkpoint_field=None) == []


@with_cluster
async def test_definition_without_the_placeholder_is_not_reported(cluster):
    assert await warnings_about(cluster, without_query, query="?live") == []
