"""The warning about checkpoints that `Client` and other web workers would convert."""

import asyncio
from datetime import UTC, datetime
from functools import reduce

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    ("values", "warns"),
    [
        pytest.param([{0: 4100}], True, id="integer keys"),
        pytest.param([datetime(2026, 1, 2, tzinfo=UTC)], True, id="datetime"),
        pytest.param([{}, *({"cursor": bytes(size)} for size in range(6))], True, id="nested bytes, later"),
        pytest.param([{"0": [1.5, None, True]}], False, id="JSON"),
        pytest.param([b"\xff"], False, id="bytes"),
        pytest.param([reduce(lambda inner, _: {"a": inner}, range(600), 0)], False, id="deep"),
    ],
)
@with_cluster
async def test_node_warns_once_and_saves_the_checkpoint_unchanged(cluster, values, warns):
    async def feed(hold):
        hold.ready()
        for number, value in enumerate(values):
            await hold.checkpoint(value if hold.resource.id == "b" else number)
        await asyncio.Event().wait()

    drm = await cluster.start_node(lambda drm: drm.handler(feed))
    await drm.add(Resource(id, kind="feed") for id in "abc")
    await asyncio.sleep(len(values) + 1)

    assert [(one.event_name, one.resource) for one in cluster.records] == [("checkpoint.not_json", "b")] * warns
    assert drm.get_checkpoint("b") == values[-1]
