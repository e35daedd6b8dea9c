"""Nodes that lack what resources require, measured by the number of opens."""

import asyncio
from collections import Counter

import pytest

from pydrm import Resource
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.host import SimHost
from tests.scenarios.simulation.build import CLUSTERS

RESOURCES = 60


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """
    Count the opens of each resource. No real socket is used: a websocket counts as open once its callback is found.
    """
    counts: Counter[str] = Counter()

    async def run(self: WebsocketKind, context: HoldContext) -> None:
        self._callbacks.named_by(context, str(context.resource["on_message"]))
        counts[context.resource.id] += 1
        context.status.ready()
        await asyncio.Event().wait()

    monkeypatch.setattr(WebsocketKind, "run", run)
    return counts


def loads(cluster: SimulatedCluster) -> list[int]:
    state = cluster.nodes["a"].state
    assert state is not None
    return [state.index.load.get(name, 0) for name in cluster.nodes]


def start(*, lacking: set[str]) -> SimulatedCluster:
    """A cluster in which the nodes *lacking* do not have the callback; it is looked at when a process starts."""

    def set_up(manager: ResourceManager, host: SimHost) -> None:
        if host.name not in lacking:

            @manager.on_message("trades")
            async def trades(message: object) -> None: ...

    cluster = SimulatedCluster(1, set_up=set_up)
    CLUSTERS.append(cluster)
    cluster.run(3.0)
    for number in range(RESOURCES):
        cluster.add(
            Resource(f"r{number}", kind="websocket", url="ws://feed.example", on_message="trades"),
            via="a",
        )
    cluster.run(5.0)
    return cluster


def test_a_node_without_the_callback_costs_no_connection(opened: Counter[str], caplog: pytest.LogCaptureFixture):
    cluster = start(lacking={"c"})

    cluster.run(60.0)

    assert opened.total() == RESOURCES
    assert loads(cluster) == [30, 30, 0]
    assert "no callback" not in caplog.text


def test_deploy_without_the_callback_moves_only_that_nodes_resources(opened: Counter[str]):
    lacking: set[str] = set()
    cluster = start(lacking=lacking)

    lacking.add("c")
    cluster.stop("c")
    cluster.run(5.0)
    cluster.start("c")
    cluster.run(60.0)

    assert opened.total() == RESOURCES + RESOURCES // 3
    assert loads(cluster) == [30, 30, 0]


def test_resource_requiring_a_label_is_held_soon_after_a_matching_node_joins():
    cluster = SimulatedCluster(1, workers=1)
    CLUSTERS.append(cluster)
    cluster.run(3.0)
    cluster.stop("w1")
    cluster.run(3.0)
    cluster.add(Resource("r", kind="held", requires={"region": "eu"}), via="a")
    cluster.run(3.0)
    manager = cluster.nodes["a"].manager
    assert manager is not None
    [row] = manager.resources()
    assert (row["state"], row["holder"]) == ("waiting", None)
    has = ", ".join(f"{name} has no label region" for name in "abc")
    assert row["detail"] == f"no node can hold it: it requires region=eu; {has}"
    assert manager.why("r")["remedy"] == 'start a node with labels = {region = "eu"}'

    cluster.nodes["w1"].settings["labels"] = {"region": "eu"}
    cluster.start("w1")
    while next(row for row in manager.status()["nodes"] if row["node"] == "w1")["state"] != "alive":
        cluster.run(0.05)
    cluster.run(1.0)

    assert [connection.host.name for connection in cluster.third_party.held()["r"]] == ["w1"]
    assert cluster.verify() == []


def test_new_cluster_respects_label_requirements():
    """Nodes must report their labels before the configured resources are added."""
    cluster = SimulatedCluster(1)
    CLUSTERS.append(cluster)
    for name, node in cluster.nodes.items():
        cluster.kill(name)
        node.settings["labels"] = {"region": "eu" if name == "c" else "us"}
        node.settings["resources"] = [Resource("r", kind="held", requires={"region": "eu"})]
        cluster.start(name)

    cluster.run(10.0)

    assert [connection.host.name for connection in cluster.third_party.held()["r"]] == ["c"]
    assert cluster.third_party.moves == 1
