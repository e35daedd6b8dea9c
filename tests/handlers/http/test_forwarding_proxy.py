"""Plain HTTP through a proxy, which sees each request and may respond itself. In virtual time."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll, HttpSource, HttpStream, Webhook
from tests.scenarios.built_in_kinds.cluster import with_cluster


@with_cluster
async def test_proxy_is_asked_to_revalidate_unless_the_definition_allows_caching(cluster):
    seen = {}

    async def respond(request):
        seen[request.path] = request.headers.getall("Cache-Control", [])
        return web.json_response([])

    drm = await cluster.start_node(lambda drm: None)
    url = f"http://{await cluster.serve_http(respond)}"
    poll = {"url": url + "/{id}", "interval": 60}
    await drm.add(
        HttpSource("source", url=f"{url}/source", proxy=url),
        HttpPoll("get", proxy=url, **poll),
        HttpPoll("head", proxy=url, method="HEAD", **poll),
        HttpPoll("post", proxy=url, method="POST", **poll),
        HttpPoll("own", proxy=url, headers={"cache-control": "max-age=300"}, **poll),
        HttpPoll("direct", **poll),
    )
    await asyncio.sleep(3)

    revalidated = {path: ["max-age=0"] for path in ("/source", "/get", "/head")}
    assert seen == revalidated | {"/own": ["max-age=300"], "/post": [], "/direct": []}


@pytest.mark.costly
@pytest.mark.parametrize(("status", "origin"), [(407, "unknown"), (401, "third_party")])
@with_cluster
async def test_customer_is_not_blamed_if_the_proxy_rejects_its_password(cluster, status, origin):
    async def respond(request):
        return web.Response(status=status)

    drm = await cluster.start_node(lambda drm: None)
    url = f"http://{await cluster.serve_http(respond)}"
    await drm.add(
        HttpPoll("poll", url=url, proxy=url, interval=60),
        HttpStream("stream", url=url, proxy=url),
        HttpSource("source", url=url, proxy=url),
        Webhook("webhook", url=url, proxy=url, topics="t", secret="whsec_" + "A" * 32, allow=["127.0.0.1/32"]),
    )
    await drm.publish("t", {})
    await asyncio.sleep(10)

    assert [row["origin"] for row in drm.resources()] == [origin] * 4
