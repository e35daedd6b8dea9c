"""Links that stay slow. Unlike the random runs, these tests check what is open while the fault lasts."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.held import held_by
from tests.simulation.build import CLUSTERS, leader, loads


def started(*, guarded: bool = True) -> tuple[SimulatedCluster, str, str]:
    """Return a cluster with one resource on each node, its leader, and a follower."""

    def set_up(manager, host) -> None:
        manager.handler("held", held_by(host, host._third_party, host.random, host.clock), guarded=guarded)

    cluster = SimulatedCluster(1, lease_ttl=3.0, set_up=set_up)
    CLUSTERS.append(cluster)
    cluster.third_party.quiet = True
    cluster.run(2.0)
    for number in range(3):
        cluster.add(Resource(f"r{number}", kind="held"), via="a")
    cluster.run(1.0)
    return cluster, leader(cluster), min(cluster.nodes.keys() - {leader(cluster)})


def delay(cluster: SimulatedCluster, seconds: float, is_slow: Callable[[str, str], bool]) -> None:
    """Slow links down gradually, so that no heartbeat is missed."""
    began = cluster.scheduler.now

    def latency(source: str, target: str) -> float:
        return 0.0002 + is_slow(source, target) * min(seconds, (cluster.scheduler.now - began) / 3)

    cluster.network.latency = latency
    cluster.run(3 * seconds)


def term(cluster: SimulatedCluster) -> int:
    return max(node._replica.raft.term for node in cluster.nodes.values())


@pytest.mark.parametrize(("guarded", "delay_s"), [(True, 2.2), (False, 1.2)])
def test_resources_leave_a_slow_follower_until_its_link_is_fast(guarded: bool, delay_s: float, caplog):
    cluster, _, slow = started(guarded=guarded)

    delay(cluster, delay_s, lambda source, target: target == slow)
    cluster.run(8.0)
    moves = cluster.third_party.moves
    cluster.run(6.0)

    assert sorted(loads(cluster)) == [0, 1, 2]
    assert cluster.third_party.moves == moves
    assert caplog.text.count("too long to keep resources open") == 1

    del cluster.network.latency
    cluster.run(4.0)

    assert loads(cluster) == [1, 1, 1]
    assert cluster.verify() == []


def test_a_slow_follower_joins_again_when_the_lease_is_raised():
    cluster, leads, slow = started()
    delay(cluster, 2.2, lambda source, target: source == slow)
    cluster.run(7.0)
    node = cluster.nodes[leads]
    assert not node.state.nodes[slow].is_alive

    node.host.app.create_task(node.manager.settings.set(lease_ttl=10))
    cluster.run(3.0)

    assert node.state.nodes[slow].is_alive


@pytest.mark.parametrize("end", [0, 1], ids=["from it", "to it"])
def test_a_slow_leader_is_replaced_before_anything_closes(end: int):
    """As a follower it needs only one round trip for a renewal, so it keeps its resources too."""
    cluster, slow, _ = started()
    moves, before = cluster.third_party.moves, term(cluster)

    delay(cluster, 1.6, lambda *ends: ends[end] == slow)
    cluster.run(6.0)

    assert leader(cluster) != slow
    assert (cluster.third_party.moves, term(cluster)) == (moves, before + 1)
    assert cluster.verify() == []


@pytest.mark.parametrize(("links", "delay_s"), [("all", 1.0), ("one", 0.6)])
def test_leader_and_leases_stay_if_no_quorum_would_be_faster(links: str, delay_s: float):
    cluster, leads, follower = started()
    before = term(cluster)

    delay(cluster, delay_s, lambda *ends: links == "all" or {*ends} == {leads, follower})
    cluster.run(8.0)

    assert term(cluster) == before
    assert all(node.is_alive for node in cluster.nodes[leads].state.nodes.values())
