"""Budgets only limit the resources in their group."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Resource
from tests.handlers.webhook.deliveries import SECRET
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow

HOST = "127.0.0.1"
POLL = {"kind": "http_poll", "interval": 60}
WEBHOOK = {"kind": "webhook", "topics": "#", "secret": SECRET, "allow": [f"{HOST}/32"]}


@pytest.mark.parametrize(
    ("definitions", "warnings"),
    [
        pytest.param([POLL | {"budget": "ann"}, POLL | {"budget": "bob"}], 1, id="a group per customer"),
        pytest.param([WEBHOOK], 1, id="webhook"),
        pytest.param([POLL, WEBHOOK | {"budget": HOST}], 0, id="in the group"),
        pytest.param([POLL, POLL | {"budget": "ann"}], 0, id="one exception"),
        pytest.param([POLL | {"budget": "ann"}, POLL], 0, id="the exception comes first"),
        pytest.param([POLL | {"budget": "ann"}, POLL | {"requires": {"zone": "none"}}], 0, id="not held"),
        pytest.param([POLL | {"budget": f"{HOST}/search"}], 0, id="named like a URL"),
        pytest.param([POLL | {"budget": ""}], 0, id="opted out"),
        pytest.param([{"kind": "source.http", "allow_empty": True}], 0, id="source"),
    ],
)
@with_cluster
async def test_budget_that_all_resources_of_its_host_bypass_is_logged_once(cluster, definitions, warnings):
    async def respond(request):
        return web.json_response([])

    url = f"http://{await cluster.serve_http(respond)}/"
    drm = await cluster.start_node(lambda drm: None)
    for name in (HOST, f"{HOST}/search"):
        await drm.budgets.set(name, requests_per_second=5)
    for number, fields in enumerate(definitions):
        await drm.add(Resource(f"r{number}", url=url, **fields))
        await asyncio.sleep(1)
    await asyncio.sleep(65)

    assert len(cluster.logged("budget.unused")) == warnings
