"""One channel's burst exceeds the output buffer of a real redis-server, which then closes that connection."""

import asyncio
from pathlib import Path

import pytest
from redis import Redis

from pydrm import ChannelMessage, RedisPubsub
from tests.sources.build import manager
from tests.support.servers import redis_server
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("connections", "options", "expected"),
    [(4, "", ["during", "after"]), (1, "", ["after"]), (1, "?client_name=ann", ["during", "after"])],
)
def test_burst_spares_the_channels_of_other_connections(tmp_path: Path, monkeypatch, connections, options, expected):
    monkeypatch.setattr("pydrm.handlers.redis.pubsub.CONNECTIONS_MAX", connections)
    drm, received = manager(), []

    @drm.on_message("bob")
    async def on_message(message: ChannelMessage) -> None:
        received.append(message.data)

    async def scenario(url: str, redis: Redis) -> None:
        def are_subscribed() -> bool:
            return redis.pubsub_numsub("ann", "bob") == [(b"ann", 1), (b"bob", 1)]

        async with drm:
            await drm.add(
                RedisPubsub("ann", url=url + options, channels="ann"),
                RedisPubsub("bob", url=url, channels="bob", decode="text", on_message="bob"),
            )
            await until(lambda: [row["state"] for row in drm.resources()] == ["open", "open"])

            # In a transaction, so that the node cannot read any of it in time.
            burst = redis.pipeline()
            for _ in range(200):
                burst.publish("ann", "x" * 1000)
            burst.publish("bob", "during").execute()
            await until(are_subscribed)
            redis.publish("bob", "after")
            await until(lambda: "after" in received)

    with redis_server(tmp_path) as server, Redis(port=server.port) as redis:
        redis.config_set("client-output-buffer-limit", "pubsub 100kb 0 0")
        asyncio.run(scenario(f"redis://127.0.0.1:{server.port}", redis))

    assert received == expected
