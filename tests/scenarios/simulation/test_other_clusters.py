"""All voters restart with empty disks and form a new cluster, while a non-voting node of the former one survives."""

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS

TTL_S = 10.0
IDS = [f"r{number}" for number in range(8)]


def started(seed: int = 1, *, voters: int = 3) -> SimulatedCluster:
    """A cluster whose worker holds resources. Nodes that start later have all resources in their configuration."""
    cluster = SimulatedCluster(seed, nodes=voters, workers=1, lease_ttl=TTL_S)
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    for id in IDS:
        cluster.add(Resource(id, kind="held"), via="a")
    cluster.run(1.0)
    assert held_by_worker(cluster)
    for node in cluster.nodes.values():
        node.settings["resources"] = [Resource(id, kind="held") for id in IDS]
    return cluster


def held_by_worker(cluster: SimulatedCluster) -> int:
    host = cluster.nodes["w1"].host
    return sum(connection.host is host for held in cluster.third_party.held().values() for connection in held)


def most_holders(cluster: SimulatedCluster, seconds: float) -> int:
    """Advance time, and return the peak number of connections of any one resource."""
    most = 0
    for _ in range(round(seconds / 0.02)):
        cluster.scheduler.run_until(cluster.scheduler.now + 0.02)
        most = max([most, *map(len, cluster.third_party.held().values())])
    return most


def replace_voters(cluster: SimulatedCluster, *, after_s: float) -> None:
    voters = [name for name in cluster.nodes if name != "w1"]
    for name in voters:
        cluster.wipe(name)
    cluster.run(after_s)
    for name in voters:
        cluster.start(name)


def problem(cluster: SimulatedCluster, name: str) -> str:
    manager = cluster.nodes[name].manager
    assert manager is not None
    return manager.status()["problem"]


@pytest.mark.parametrize(("voters", "down_s"), [(3, 0.0), (3, 2.0), (3, 3.3), (1, 0.0), (1, 2.0), (1, 3.3)])
def test_the_new_cluster_opens_nothing_that_the_worker_still_holds(voters: int, down_s: float):
    """Also after an outage in which an ordinary backoff has grown longer than an election takes."""
    cluster = started(voters=voters)

    replace_voters(cluster, after_s=down_s)

    assert most_holders(cluster, TTL_S + 3.0) == 1
    assert sorted(cluster.third_party.held()) == IDS
    assert "now belong to another cluster of the same name" in str(cluster.nodes["w1"].failure)


@pytest.mark.parametrize("reached", "abc")
def test_it_is_enough_that_the_worker_reaches_one_voter(reached: str):
    """That voter tells the leader. One voter is no reason for the worker to exit."""
    cluster = started()
    for name in set("abc") - {reached}:
        cluster.cut("w1", name)
        cluster.cut(name, "w1")
    cluster.run(5.0)

    replace_voters(cluster, after_s=1.0)

    assert most_holders(cluster, TTL_S + 3.0) == 1
    assert sorted(cluster.third_party.held()) == IDS
    assert cluster.nodes["w1"].failure is None
    assert "another cluster of the same name. Both may hold the same resources. Keep one" in problem(cluster, reached)


def test_a_worker_that_arrives_late_closes_its_resources_before_its_lease_ends():
    cluster = started()
    cluster.pause("w1")
    replace_voters(cluster, after_s=0.0)
    cluster.run(2.0)
    assert held_by_worker(cluster)

    cluster.resume("w1")
    cluster.run(1.0)

    assert held_by_worker(cluster) == 0
    assert cluster.nodes["w1"].failure is not None


def test_the_worker_joins_the_new_cluster_after_a_restart_without_its_data():
    cluster = started()
    replace_voters(cluster, after_s=0.0)
    cluster.run(TTL_S + 3.0)

    cluster.wipe("w1")
    cluster.start("w1")
    cluster.run(7.0)

    assert held_by_worker(cluster) == 2
    assert [problem(cluster, name) for name in cluster.nodes] == [""] * 4


def test_a_stray_node_under_the_name_of_a_voter_does_not_disturb_the_worker():
    cluster = started()
    before = held_by_worker(cluster)
    cluster.wipe("c")
    peers = cluster._peers
    cluster._peers = {"c": peers["c"]}
    cluster.start("c")
    cluster._peers = peers

    cluster.run(TTL_S)

    assert "another cluster of the same name" in problem(cluster, "w1")
    assert cluster.nodes["w1"].failure is None
    assert held_by_worker(cluster) >= before


def test_a_first_start_does_not_wait():
    with SimulatedCluster(1, workers=1, lease_ttl=TTL_S) as cluster:
        cluster.run(1.5)

        assert [node.manager.status()["lease"]["valid"] for node in cluster.nodes.values()] == [True] * 4
