"""A node that lacks a setting for the cluster's secret references stops before it is given a resource."""

import asyncio

import pytest

from pydrm import ConfigurationError, HttpPoll, Resource, ResourceManager
from pydrm.manager.lifecycle import join_check
from pydrm.testing.ports import Ports
from tests.real_kinds.cluster import with_cluster
from tests.virtual_time import VirtualHost


@pytest.mark.parametrize("records_max", [1000, 0], ids=["small cluster", "large cluster"])
@with_cluster
async def test_node_without_the_setting_takes_no_resource(cluster, tmp_path, monkeypatch, records_max):
    monkeypatch.setattr(join_check, "RECORDS_ON_ENGINE_MAX", records_max)
    opened_on = []

    async def feed(hold):
        opened_on.append(hold.node)
        hold.ready()
        await asyncio.Event().wait()

    def node(name, **settings):
        drm = ResourceManager(
            cluster="test", node=name, peers=peers, even_after=0, host=VirtualHost(cluster.clock, name), **settings
        )
        drm.handler("feed")(feed)
        cluster.cleanups.push_async_callback(drm.stop)
        return drm

    peers = {"a": f"127.0.0.1:{cluster.cleanups.enter_context(Ports()).reserve()}"}
    a = node("a", bind=peers["a"], data_dir=tmp_path, readable_variables=["KEY"])
    await a.start()
    await a.add(Resource(f"feed-{number}", kind="feed") for number in range(4))
    await a.add(HttpPoll("secret", url="http://127.0.0.1:1/?key={env:KEY}", interval=10))
    await a.pause("secret")

    with pytest.raises(ConfigurationError, match=r"'secret'.*readable_variables is not set"):
        await node("b", role="worker").start()
    await asyncio.sleep(5)

    assert opened_on == ["a"] * 4
    assert [row["node"] for row in a.status()["nodes"]] == ["a"]

    await node("b", role="worker", readable_variables=["KEY"]).start()
    await asyncio.sleep(5)

    assert opened_on == ["a"] * 4 + ["b"] * 2
