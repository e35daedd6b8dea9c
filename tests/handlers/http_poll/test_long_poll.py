"""A release during a request that the server holds until it has news, in virtual time."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll
from tests.scenarios.built_in_kinds.cluster import with_cluster


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    ("fields", "start", "waits"),
    [
        ({}, None, False),
        ({"on_request": "sign"}, None, False),
        ({}, b"\n", False),
        ({}, b"1", True),
        ({"on_request": "sign", "follow_redirects": True}, b"1", True),
        ({"method": "POST"}, None, True),
        ({"timeout": 30}, None, True),
    ],
)
@with_cluster
async def test_release_waits_unless_a_get_is_only_waiting_for_news(cluster, fields, start, waits):
    events = []

    async def respond(request):
        events.append("request")
        response = web.StreamResponse()
        if start is not None:
            await response.prepare(request)
            await response.write(start)
        await asyncio.sleep(4)
        await response.prepare(request)
        await response.write(b"2")
        return response

    def register(drm):
        drm.on_request("sign")(lambda request: None)

        @drm.on_message
        async def store(response):
            await asyncio.sleep(3)
            events.append("stored")

    drm, url = await cluster.start_node(register), f"http://{await cluster.serve_http(respond)}"
    await drm.add(HttpPoll("r", url=url, interval=3600, on_change="store", **{"timeout": 60, **fields}))
    await asyncio.sleep(1)

    await drm.pause("r")
    await drm.resume("r")

    await asyncio.sleep(10)
    assert events == (["request", "stored"] if waits else ["request", "request", "stored"])
    assert not cluster.logged("callback.overdue")
