"""What the built-in kinds count as a message, as reported through the admin API."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from redis import Redis

from pydrm import (
    Client,
    HttpPoll,
    HttpStream,
    Message,
    RedisPubsub,
    RedisStream,
    Resource,
    ResourceManager,
    Webhook,
    Websocket,
)
from pydrm.admin import AdminServer
from pydrm.testing.third_party import ThirdParty
from tests.handlers.http_server import site
from tests.support.servers import redis_server
from tests.support.waiting import PATIENCE_S, poll_interval, until

SECRET = "whsec_" + "A" * 32


async def respond(request: web.Request) -> web.StreamResponse:
    if request.path != "/events":
        return web.json_response({})
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    await response.write(b"data: 1\n\n: a comment\n\ndata: 2\n\n")
    await asyncio.Event().wait()
    return response


def node_with_callbacks() -> ResourceManager:
    drm = ResourceManager(cluster="orders", node="a")
    attempts: list[str] = []

    @drm.on_message(on_error="skip")
    async def fails(message: Message) -> None:
        raise ValueError

    @drm.on_message(on_error="retry")
    async def flaky(message: Message) -> None:
        attempts.append(message.data)
        if len(attempts) == 1:
            raise ValueError

    @drm.on_message
    async def works(message: Message) -> None:
        pass

    return drm


async def until_counted(admin: AdminServer, expected: Mapping[str, object]) -> Any:
    """Wait until the resources have the *expected* messages, callback errors and backlog. Return the activity."""
    while True:
        seen = await asyncio.to_thread(Client(admin.url).activity)
        rows = seen["resources"]
        if {row["id"]: (row["messages"], row["callback_errors"], row["backlog"]) for row in rows} == expected:
            return seen
        await asyncio.sleep(poll_interval(0.05))


def test_each_message_is_counted_once_whatever_its_callbacks_do() -> None:
    drm = node_with_callbacks()

    @drm.source("table")
    class Table:
        async def fetch_resources(self) -> list[Any]:
            return []

    # Messages, callback errors and backlog.
    expected = {
        "plain": (2, 0, 0),
        "failing": (2, 2, 0),
        "retried": (2, 1, 0),
        "polled": (1, 0, None),
        "polled twice": (1, 0, None),
        "events": (2, 2, 0),
        "source": (1, 0, None),
        "hook": (1, 0, 0),
        "paused hook": (None, None, 1),
    }

    async def run() -> None:
        admin = AdminServer(drm, "127.0.0.1:0")
        async with asyncio.timeout(PATIENCE_S), drm, admin, ThirdParty() as feed, site() as server:
            server.answer = respond
            hook: Any = {"url": server.url, "topics": ["orders"], "secret": SECRET, "allow": ["127.0.0.0/8"]}
            await drm.add(
                Websocket("plain", url=feed.url),
                Websocket("failing", url=feed.url, on_message="fails"),
                Websocket("retried", url=feed.url, on_message="flaky"),
                HttpPoll("polled", url=server.url, interval=3600),
                HttpPoll("polled twice", url=server.url, interval=3600, on_response="works", on_change="works"),
                HttpStream("events", url=f"{server.url}events", on_message="fails"),
                Resource("source", kind="source.table", poll=0),
                Webhook("hook", **hook),
                Webhook("paused hook", **hook),
            )
            await until(lambda: all(row["state"] == "open" for row in drm.resources()))
            await drm.pause("paused hook")
            await until(lambda: drm.why("paused hook")["state"] == "paused")
            await drm.publish("orders", {})
            for id in ("plain", "failing", "retried") * 2:
                feed.send(id, "tick")

            seen = await until_counted(admin, expected)
            assert seen["messages"]["callback_failures"] == 4

    asyncio.run(run())


@pytest.mark.parametrize("kind", ["redis_stream", "redis_pubsub"])
def test_each_redis_message_is_counted_once_whatever_its_callbacks_do(kind: str, tmp_path: Path) -> None:
    drm = node_with_callbacks()
    errors = {"plain": 0, "works": 0, "fails": 3, "flaky": 1}
    expected = {id: (3, count, 0) for id, count in errors.items()}

    async def run(url: str, writer: Redis) -> None:
        admin = AdminServer(drm, "127.0.0.1:0")
        async with asyncio.timeout(PATIENCE_S), drm, admin:
            for id in expected:
                fields: Any = {"url": url} if id == "plain" else {"url": url, "on_message": id}
                if kind == "redis_stream":
                    await drm.add(RedisStream(id, streams="news", **fields))
                else:
                    await drm.add(RedisPubsub(id, channels="news", **fields))
            await until(lambda: [row["state"] for row in drm.resources()] == ["open"] * 4)
            for number in range(3):
                writer.xadd("news", {"n": number})
                writer.publish("news", number)

            seen = await until_counted(admin, expected)
            assert seen["messages"]["callback_failures"] == 3

    with redis_server(tmp_path) as server, Redis(port=server.port) as writer:
        asyncio.run(run(f"redis://127.0.0.1:{server.port}", writer))
