"""A rollout of named voters: a ready voter means that the next one may stop."""

from pydrm.manager.views.status import health_of
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import holding


def unready(cluster: SimulatedCluster, name: str) -> str:
    return health_of(cluster.nodes[name]._node, None, process_stops=False).unready


def restart(cluster: SimulatedCluster, name: str) -> None:
    cluster.stop(name)
    cluster.run(1.0)
    cluster.start(name)
    cluster.run(2.0)


def cut(cluster: SimulatedCluster, one: str, other: str) -> None:
    cluster.network.cut(one, other)
    cluster.network.cut(other, one)


def test_a_starting_voter_is_ready_when_it_is_connected_to_the_other_living_voters_and_then_stays_ready():
    cluster = holding(3)
    cut(cluster, "b", "c")
    restart(cluster, "b")
    restart(cluster, "c")

    assert unready(cluster, "c") == "this voter is not connected to b yet"

    cluster.network.heal("b", "c")
    cluster.network.heal("c", "b")
    cluster.run(4.0)
    assert unready(cluster, "c") == ""

    cut(cluster, "b", "c")
    cluster.run(5.0)
    assert unready(cluster, "c") == ""


def test_a_dead_voter_does_not_keep_another_from_becoming_ready():
    cluster = holding(5, nodes=5)
    cluster.kill("a")

    restart(cluster, "b")

    assert unready(cluster, "b") == ""


def test_a_non_voting_node_is_ready_without_a_connection_to_every_voter():
    cluster = holding(4, workers=1)
    follower = next(name for name in "abc" if name != cluster.nodes["a"].manager.status()["leader"])
    cut(cluster, "w1", follower)

    restart(cluster, "w1")

    assert unready(cluster, "w1") == ""


def test_voters_that_have_both_moved_learn_their_addresses_from_the_third():
    cluster = holding(3)
    for number, name in enumerate("bc"):
        cluster.network.give_address(name, f"127.0.9.{number}")
        cluster._addresses[name] = f"127.0.9.{number}:7000"  # `peers` keeps the old one
        restart(cluster, name)

    assert [unready(cluster, name) for name in "abc"] == ["", "", ""]

    cluster.stop("a")
    cluster.run(3.0)
    assert len(cluster.third_party.held()) == 3
    assert cluster.verify() == []
