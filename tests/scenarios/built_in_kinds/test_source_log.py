"""What a failing source adds to the logs."""

import asyncio

from aiohttp import web

from pydrm import HttpSource
from tests.scenarios.built_in_kinds.cluster import with_cluster


@with_cluster
async def test_error_is_logged_once_and_without_the_token_in_its_path(cluster):
    async def respond(request):
        return web.Response(status=500)

    url = f"http://{await cluster.serve_http(respond)}/made4Up7ForThisTest/customers_export_2026.csv"
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(HttpSource("list", url=url, max_retry=5))
    await asyncio.sleep(60)

    [line] = cluster.logged("source.problem")
    assert "/{redacted}/customers_export_2026.csv answered with status 500" in line
