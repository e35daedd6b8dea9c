"""Feeds that record a checkpoint but don't send it. They are rejected, or count as live and cause a warning."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import HttpStream, InvalidResource, Resource, Websocket
from pydrm.handlers.fields.unused_position import is_never_sent
from pydrm.handlers.websocket import kind as websocket_kind
from tests.handlers.delivery.feed import Feed, JsonFeed
from tests.scenarios.built_in_kinds.cluster import with_cluster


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

    assert warning.startswith("the request of on_connect 'hook' seems to lack the checkpoint")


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

    assert "seems to lack the checkpoint" in warning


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
async def test_hook_that_never_adds_the_position_is_reported(cluster):
    assert len(await warnings_about(cluster, without_query, query="?live")) == 1


@with_cluster
async def test_feed_without_a_position_is_not_reported(cluster):
    assert await warnings_about(cluster, without_query, query="?live", checkpoint_field=None) == []


@pytest.mark.parametrize(("kind", "scheme"), [(Websocket, "ws"), (HttpStream, "http")])
@with_cluster
async def test_position_that_cannot_be_sent_is_rejected(cluster, kind, scheme):
    drm = await cluster.start_node(lambda drm: None)

    with pytest.raises(InvalidResource, match=r"'checkpoint_field': cannot resume.*\?after=\{checkpoint\}"):
        await drm.add(kind("r", url=f"{scheme}://127.0.0.1:9/", decode="json", checkpoint_field="n"))


@pytest.mark.parametrize(
    "fields",
    [
        {"subscribe": {"after": "{number:checkpoint}"}},
        {"subscribe": "after {checkpoint}"},
        {"headers": {"X-After": "{checkpoint}"}},
    ],
    ids=str,
)
def test_position_may_be_in_any_part_of_the_request(fields):
    feed = Websocket("r", url="ws://127.0.0.1:9/", decode="json", checkpoint_field="n", checkpoint_start="0", **fields)

    assert not is_never_sent(feed)


@pytest.mark.parametrize("cause", ["stored definition", "hook"])
@with_cluster
async def test_feed_that_sends_no_position_delivers_its_queue_and_counts_the_rest(cluster, monkeypatch, cause):
    class Unsent(Feed):
        def _register(self, drm):
            super()._register(drm)
            drm.on_connect("hook")(without_query)

    feed = await Unsent(cluster, work_s=0.9).start(checkpoint_field="n", on_connect="hook")
    await feed.send([b'{"n": 4711}'])
    await asyncio.sleep(2)
    fields = dict(feed.drm.get("r").fields)
    if cause == "stored definition":
        monkeypatch.setattr(websocket_kind, "check_position_can_be_sent", lambda resource: None)
        del fields["on_connect"]
        fields["url"] = fields["url"].partition("?")[0]
    await feed.drm.add(Resource("r", kind="websocket", version=2, **fields))
    await asyncio.sleep(2)
    await feed.send(b'{"n": %d}' % n for n in range(10))

    await feed.drm.stop()

    assert (len(feed.handled), feed.dropped) == (1 + 7, 3)


async def encoded(connect):
    path, _, query = connect.url.partition("?")
    connect.url = f"{path}?request={query.encode().hex()}"


@pytest.mark.parametrize(("query", "checkpoint"), [("?after={checkpoint}", 4711), ("", 4713)], ids=["sent", "unsent"])
@with_cluster
async def test_checkpoint_waits_for_a_failed_message_if_a_hook_may_have_encoded_it(cluster, query, checkpoint):
    class Encoded(Feed):
        def _register(self, drm):
            super()._register(drm)
            drm.on_connect("hook")(encoded)

    async def work(message):
        if message.data["n"] == 4712:
            raise KeyError("price")

    feed = await Encoded(cluster).start(checkpoint_field="n", on_connect="hook", on_message="default")
    feed.work = work
    await feed.send([b'{"n": 4711}'])
    await asyncio.sleep(2)
    fields = dict(feed.drm.get("r").fields)
    fields["url"] = fields["url"].partition("?")[0] + query
    await feed.drm.add(Resource("r", kind="websocket", version=2, **fields))
    await asyncio.sleep(2)

    await feed.send([b'{"n": 4712}', b'{"n": 4713}'])

    await asyncio.sleep(5)
    assert feed.handle.context.hold.last_checkpoint == checkpoint


async def logs_in(connect):
    await connect.open()


@pytest.mark.parametrize("hook", [as_generator, logs_in])
@with_cluster
async def test_queue_is_delivered_if_a_hook_that_could_send_the_position_ignores_it(cluster, hook):
    class Unsent(Feed):
        def _register(self, drm):
            super()._register(drm)
            drm.on_connect("hook")(hook)

    feed = await Unsent(cluster, work_s=0.3).start(checkpoint_field="n", on_connect="hook")
    fields = dict(feed.drm.get("r").fields)
    fields["url"] = fields["url"].partition("?")[0]
    await feed.drm.add(Resource("r", kind="websocket", version=2, **fields))
    await asyncio.sleep(2)
    await feed.send(b'{"n": %d}' % n for n in range(10))

    await feed.drm.stop()

    assert len(feed.handled) == 10


@pytest.mark.parametrize(("field", "warnings"), [("sequence", 1), ("n", 0)])
@with_cluster
async def test_field_that_no_message_has_is_reported_once(cluster, field, warnings):
    feed = await JsonFeed(cluster, "websocket", lambda drm: drm.on_message("save")(ignore)).start(
        on_message="save", checkpoint_field=field
    )

    await feed.send_json({"n": 1}, *[{"type": "heartbeat"}] * 50)

    assert len([text for text in cluster.logged("checkpoint.unused") if repr(field) in text]) == warnings


@with_cluster
async def test_checkpoint_that_resume_from_overrides_is_reported(cluster):
    def register(drm):
        drm.on_message("save")(ignore)
        drm.on_connect("hook")(from_database)

    feed = await JsonFeed(cluster, "websocket", register).start(
        on_message="save", on_connect="hook", checkpoint_field="n"
    )
    assert cluster.logged("checkpoint.unused") == []

    await feed.drm.set_checkpoint("r", 41)
    await asyncio.sleep(3)

    [warning] = cluster.logged("checkpoint.unused")
    assert "has no effect, because a hook replaces it with resume_from" in warning


async def ignore(message):
    pass
