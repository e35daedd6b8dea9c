"""What a failing receiver adds to the logs."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import Webhook
from pydrm.handlers.webhook.receiver_log import WARNINGS_MAX
from tests.real_kinds.cluster import with_cluster


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [([404], ["webhook.failing"]), ([410], ["webhook.paused"]), ([500, 200, 200], []), ([200, 500, 500, 500], [])],
)
@with_cluster
async def test_only_a_receiver_that_keeps_failing_is_logged(cluster, statuses, expected):
    responses = itertools.cycle(statuses)

    async def respond(request):
        return web.Response(status=next(responses))

    url = f"http://{await cluster.serve_http(respond)}/"
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(Webhook("hook", url=url, topics="#", secret="whsec_" + "a" * 32, allow=["127.0.0.1"]))
    for number in range(9):
        await drm.publish("orders", number)
        await asyncio.sleep(10)

    assert [record.event_name for record in cluster.records] == expected


@with_cluster
async def test_warnings_are_limited_across_hosts_and_quote_no_path(cluster):
    async def redirect(request):
        return web.Response(status=308, headers={"Location": f"{request.path}/"})

    drm = await cluster.start_node(lambda drm: None)
    for number in range(WARNINGS_MAX + 2):
        url = f"http://{await cluster.serve_http(redirect)}/private"
        await drm.add(Webhook(f"r{number}", url=url, topics="#", secret="whsec_" + "a" * 32, allow=["127.0.0.1"]))
    await drm.publish("orders", 1)
    await asyncio.sleep(10)

    assert len(cluster.logged("webhook.failing")) == WARNINGS_MAX
    assert "private" not in str(cluster.logged("webhook.failing"))
