"""Every kind that receives messages treats those that cannot be decoded in the same way."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

import pytest
from aiohttp import web
from redis.asyncio import Redis

from pydrm import Message, Resource, ResourceManager
from tests.handlers.http_server import site
from tests.servers import redis_server
from tests.waiting import until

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
