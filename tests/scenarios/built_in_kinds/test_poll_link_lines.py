"""A server that sends each link in a Link header of its own."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow

LINKS = ['</>; rel="self"', '</second>; rel="next"']


@with_cluster
async def test_next_link_on_a_second_line_is_seen_at_the_next_poll(cluster):
    links, seen = LINKS[:1], []

    async def serve(request):
        return web.Response(text="a full page", headers=[("link", link) for link in links])

    async def next_page(response):
        seen.append(response.headers)

    drm = await cluster.start_node(lambda drm: drm.on_message("next")(next_page))
    await drm.add(HttpPoll("r", url=f"http://{await cluster.serve_http(serve)}/", interval=10, next_request="next"))
    await asyncio.sleep(15)
    links.append(LINKS[1])
    await asyncio.sleep(10)

    headers = seen[-1]
    assert headers["Link"] == headers.get("LINK") == ", ".join(LINKS)
    assert headers.getall("Link") == LINKS
    assert (headers["content-length"], headers.get("ETag", "none")) == ("11", "none")
