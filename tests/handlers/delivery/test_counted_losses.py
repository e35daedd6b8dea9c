"""A closed connection counts exactly its undelivered messages, wherever they were waiting."""

import asyncio

import pytest

from tests.handlers.delivery.feed import Feed
from tests.scenarios.built_in_kinds.cluster import with_cluster


@pytest.mark.parametrize(
    ("kind", "fields"),
    [("http_stream", {}), ("websocket", {}), ("websocket", {"on_connect": "intercept"})],
    ids=["a stream's unparsed events", "a websocket's buffer", "the interceptor's queue"],
)
@with_cluster
async def test_messages_that_arrive_behind_a_stuck_callback_are_counted(cluster, kind, fields):
    intercepted = []

    class WithInterceptor(Feed):
        def _register(self, drm):
            super()._register(drm)

            @drm.on_connect
            async def intercept(connect):
                connect.intercept(intercepted.append)

    feed = await WithInterceptor(cluster, kind).start(**fields)
    feed.work = lambda message: asyncio.Event().wait()
    await feed.send([0])
    await feed.send(range(1, 10))

    await feed.drm.pause("r")
    await asyncio.sleep(10)

    assert (feed.started, feed.handled, feed.dropped) == ([0], [], 10)
    assert intercepted == ([*range(10)] if fields else [])
