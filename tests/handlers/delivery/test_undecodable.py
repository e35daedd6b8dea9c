"""Every kind that receives messages treats those that cannot be decoded in the same way."""

import asyncio
import contextlib
import logging
from pathlib import Path

import pytest
from aiohttp import web
from redis.asyncio import Redis

from pydrm import HttpStream, Message, Resource, ResourceManager
from pydrm.handlers.delivery.consumer import Consumer
from tests.handlers.delivery.busy_node import BusyNode
from tests.handlers.delivery.feed import Feed
from tests.handlers.http_server import site
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.servers import redis_server
from tests.support.waiting import until

MESSAGES = ["{", "{", "{", "1"]


async def respond(request: web.Request) -> web.StreamResponse:
    if "Upgrade" not in request.headers:
        await (events := web.StreamResponse(headers={"Content-Type": "text/event-stream"})).prepare(request)
        await events.write("".join(f"data: {data}\n\n" for data in MESSAGES).encode())
        await asyncio.Event().wait()
    await (connection := web.WebSocketResponse()).prepare(request)
    for data in MESSAGES:
        await connection.send_str(data)
    await connection.receive()
    return connection


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", ["websocket", "http_stream", "redis_pubsub", "redis_stream"])
def test_invalid_messages_are_counted_and_logged_once(
    kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    drm = ResourceManager(cluster="orders", node="a", lease_ttl=30)
    received: list[Message] = []

    @drm.on_message
    async def note(message: Message) -> None:
        received.append(message)

    async def scenario() -> None:
        async with contextlib.AsyncExitStack() as stack:
            if is_redis := kind.startswith("redis"):
                url = f"redis://127.0.0.1:{stack.enter_context(redis_server(tmp_path)).port}"
                fields = {"url": url, "streams" if kind == "redis_stream" else "channels": "c"}
            else:
                server = await stack.enter_async_context(site())
                server.answer = respond
                fields = {"url": server.url.replace("http", "ws") if kind == "websocket" else server.url}
            await stack.enter_async_context(drm)
            await drm.add(Resource("r1", kind=kind, on_message="note", decode="json", **fields))
            await until(lambda: drm.resources()[0]["state"] == "open")
            if is_redis:
                redis = await stack.enter_async_context(Redis.from_url(url))
                for data in MESSAGES:
                    await (redis.xadd("c", {"n": data}) if kind == "redis_stream" else redis.publish("c", data))
            await until(lambda: received)

            counts = drm.status()["messages"]
            assert (counts["undecodable_messages"], counts["callback_failures"]) == (3, 0)

    asyncio.run(scenario())

    assert [record.levelno for record in caplog.records if "decoded" in record.getMessage()] == [logging.WARNING]


class SlowToSkip(BusyNode):
    """Each undecodable message blocks the loop, as a few thousand do."""

    def __init__(self, cluster, kind, monkeypatch):
        super().__init__(cluster, kind)
        report = Consumer._report_undecodable
        monkeypatch.setattr(Consumer, "_report_undecodable", lambda *args: (self.block_for("r"), report(*args)))

    def _register(self, drm):
        super()._register(drm)

        @drm.on_message(on_error="retry", batch=100)
        async def batch(messages):
            self.handled += [message.data for message in messages]


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("websocket", {}),
        ("websocket", {"when_full": "drop_oldest", "queue": 4}),
        ("http_stream", {}),
        ("http_stream", {"on_message": "batch"}),
        ("redis_pubsub", {}),
    ],
)
@with_cluster
async def test_invalid_messages_take_turns(cluster, kind, fields, monkeypatch):
    node = await SlowToSkip(cluster, kind, monkeypatch).start(**fields)

    async with node.app_is_responsive():
        await node.send([b"{"] * 50 + [1])
        await asyncio.sleep(2)

    assert (node.handled, node.lost, len(node.blocks)) == ([1], 50, 50)


@pytest.mark.parametrize("callback", ["retry", "batch"])
@with_cluster
async def test_removal_during_their_turns_counts_each_message_once(cluster, callback, monkeypatch):
    node = await SlowToSkip(cluster, "websocket", monkeypatch).start(on_message=callback)
    await node.send([b"{"] * 500)

    await node.drm.remove("r")
    await asyncio.sleep(10)

    assert 0 < node.dropped < node.lost == 500


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", ["websocket", "http_stream", "redis_pubsub"])
@with_cluster
async def test_new_connections_repeat_the_warning_once_per_interval(cluster, kind, monkeypatch):
    monkeypatch.setattr("pydrm.handlers.delivery.failure_log.LOG_INTERVAL_S", 25)
    feed, warnings = await Feed(cluster, kind).start(), []

    for _ in range(4):
        await feed.send([b"{"])
        warnings.append(len(cluster.logged("message.unusable")))
        feed.connections[-1].close()
        await asyncio.sleep(10)

    assert warnings == [1, 1, 1, 2]
    assert feed.drm.status()["messages"]["undecodable_messages"] == 4


@pytest.mark.costly
@with_cluster
async def test_each_stream_that_ends_after_an_invalid_event_warns_once_and_keeps_its_pace(cluster):
    async def serve(request):
        return web.Response(text="data: {\n\n", content_type="text/event-stream")

    drm = await cluster.start_node(lambda drm: None)
    url = f"http://{await cluster.serve_http(serve)}"
    await drm.add([HttpStream(id, url=url, decode="json") for id in "ab"])
    await asyncio.sleep(20)

    assert len(cluster.logged("message.unusable")) == 2
    assert drm.status()["messages"]["undecodable_messages"] > 30
