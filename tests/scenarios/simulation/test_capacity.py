"""Connections that a third party counts by address, with a limit for each node."""

from pydrm import Resource
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS


def test_per_node_limit_holds_and_waiting_resources_go_to_the_next_joiner():
    cluster = SimulatedCluster(1, nodes=3, workers=1)
    CLUSTERS.append(cluster)
    cluster.run(3.0)
    cluster.stop("w1")
    cluster.run(3.0)
    node = cluster.nodes["a"]
    manager = node.manager
    assert isinstance(manager, ResourceManager)
    node.host.app.call_soon(lambda: node.host.app.create_task(manager.budgets.set("exchange", connections_per_node=2)))
    cluster.run(1.0)

    for number in range(8):
        cluster.add(Resource(f"r{number}", kind="held", budget="exchange"), via="a")
    cluster.run(20.0)
    assert counted(cluster) == {"a": 2, "b": 2, "c": 2}

    cluster.start("w1")
    cluster.run(20.0)
    assert counted(cluster) == {"a": 2, "b": 2, "c": 2, "w1": 2}
    moves = cluster.third_party.moves
    cluster.run(60.0)
    assert cluster.third_party.moves == moves
    assert cluster.verify() == []


def counted(cluster: SimulatedCluster) -> dict[str, int]:
    hosts = [connection.host.name for held in cluster.third_party.held().values() for connection in held]
    return {name: hosts.count(name) for name in sorted(set(hosts))}
