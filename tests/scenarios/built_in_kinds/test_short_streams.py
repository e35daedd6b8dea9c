"""Streams that end as soon as they have begun."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpStream, Reconnect
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("text", "is_failing"),
    [
        ("", True),
        ('data: "expired"\n\n', True),
        ('data: "the current state"\n\n', False),
        ("id: {number}\ndata: 1\n\n", False),
        ("retry: 1000\n\n", False),
    ],
)
@with_cluster
async def test_stream_that_keeps_ending_is_logged_unless_it_works(cluster, text, is_failing):
    requests = []

    async def serve(request):
        requests.append(request)
        return web.Response(text=text.format(number=len(requests)), content_type="text/event-stream")

    async def store(event):
        if event.data == "expired":
            raise Reconnect("expired")

    drm = await cluster.start_node(lambda drm: drm.on_message("store")(store))
    await drm.add(HttpStream("r", url=f"http://{await cluster.serve_http(serve)}/", decode="json", on_message="store"))
    await asyncio.sleep(50)

    assert (len(requests) < 20) is is_failing
    assert len(cluster.records) == len(cluster.logged("resource.retrying")) == is_failing
