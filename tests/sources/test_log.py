"""How often a failing source warns."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import HttpSource, Resource
from pydrm.agent.handles.status.outage_log import _WAYS_MAX, NAMED_MAX
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


async def add_plugin(cluster, results, **fields):
    """Add a source that takes its lists from the iterator *results*, and raises the strings in it."""

    class Plugin:
        async def fetch_resources(self):
            if isinstance(result := next(results), str):
                raise ConnectionError(result)
            return result

    drm = await cluster.start_node(lambda drm: drm.source("plugin", Plugin))
    await drm.add(Resource("list", kind="source.plugin", poll=1, allow_empty=True, **fields))


@pytest.mark.parametrize(
    ("results", "warnings"),
    [
        pytest.param(["down"] * 20, 1, id="same"),
        pytest.param(["down"] * 19 + ["no such table"] * 3, 2, id="another"),
        pytest.param(["down", "starting"] * 10, 2, id="alternating"),
        pytest.param(["down", [], "down"], 2, id="after a success"),
    ],
)
@with_cluster
async def test_each_error_is_logged_once_across_restarts(cluster, results, warnings):
    await add_plugin(cluster, itertools.chain(results, itertools.repeat([])), max_retry=3)
    await asyncio.sleep(30)

    assert len(cluster.logged("source.problem")) == warnings


@with_cluster
async def test_warnings_are_limited_if_the_text_keeps_changing(cluster):
    await add_plugin(cluster, (f"query {number} failed" for number in itertools.count()))
    await asyncio.sleep(20)

    assert len(cluster.logged("source.problem")) == _WAYS_MAX


@with_cluster
async def test_outage_ends_although_the_list_has_an_invalid_entry(cluster):
    back_at = cluster.clock.now() + 70
    results = ("down" if cluster.clock.now() < back_at else [{"id": "no-kind"}] for _ in itertools.count())
    await add_plugin(cluster, results, give_up_after=0)
    await asyncio.sleep(90)

    assert "1 entry was skipped" in cluster.logged("source.problem")[-1]
    assert len(cluster.logged("outage.continues")) == len(cluster.logged("outage.ended")) == 1


@with_cluster
async def test_end_of_a_problem_in_the_list_is_a_warning(cluster):
    invalid = [{"id": "no-kind"}]
    await add_plugin(cluster, itertools.chain([[], invalid, invalid], itertools.repeat([])))
    await asyncio.sleep(10)

    warnings = [record.event_name for record in cluster.records if record.levelname == "WARNING"]
    assert warnings == ["source.problem", "source.read"]


@with_cluster
async def test_fetch_without_a_list_does_not_end_a_problem(cluster):
    await add_plugin(cluster, itertools.chain([[{"id": "no-kind"}]], [None] * 10, itertools.repeat([])))
    await asyncio.sleep(5)
    assert [record.event_name for record in cluster.records if record.levelname == "WARNING"] == ["source.problem"]

    await asyncio.sleep(15)

    warnings = [record.event_name for record in cluster.records if record.levelname == "WARNING"]
    assert warnings == ["source.problem", "source.read"]


@with_cluster
async def test_many_sources_at_one_host_are_counted(cluster):
    async def respond(request):
        return web.Response(status=500)

    address, count = await cluster.serve_http(respond), NAMED_MAX + 2
    drm = await cluster.start_node(lambda drm: None)
    await drm.add([HttpSource(f"list-{n}", url=f"http://{address}/{n}") for n in range(count)])
    await asyncio.sleep(70)

    assert len(cluster.logged("source.problem")) == NAMED_MAX
    assert f"{address} ({count} resources)" in cluster.logged("outage.continues")[0]
