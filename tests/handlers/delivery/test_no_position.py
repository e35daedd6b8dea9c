"""The status of a feed that is meant to resume, but has no position yet."""

import asyncio

import pytest

from pydrm.agent.handles.handle import NO_POSITION
from tests.handlers.delivery.feed import Feed
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.parametrize("kind", ["websocket", "http_stream"])


def status(feed):
    row = feed.drm.resource("r")
    return row["state"], row["detail"], row["cause"]


@with_cluster
async def test_status_warns_until_the_first_position(cluster, kind):
    feed = await Feed(cluster, kind).start(checkpoint_field="id")
    await feed.send([b'{"type": "heartbeat"}'])
    await asyncio.sleep(2)
    assert status(feed) == ("open", NO_POSITION, "")

    await feed.send([b'{"id": 7}'])
    await asyncio.sleep(2)
    assert status(feed) == ("open", "", "")

    await feed.drm.reconnect("r")
    await asyncio.sleep(5)
    assert (status(feed), len(feed.connections)) == (("open", "", ""), 2)


@pytest.mark.parametrize("fields", [{}, *({"checkpoint_field": "id", "checkpoint_start": start} for start in (0, ""))])
@with_cluster
async def test_live_feed_or_one_with_a_start_has_no_warning(cluster, kind, fields):
    feed = await Feed(cluster, kind).start(**fields)

    assert status(feed) == ("open", "", "")
