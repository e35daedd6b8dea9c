"""The reasons for moves, summed over the metrics of all nodes."""

from __future__ import annotations

from collections import Counter

from pydrm.testing.simulation import SimulatedCluster
from tests.simulation.build import TTL_S, holding


def moves(cluster: SimulatedCluster) -> Counter[str]:
    readings = [node.manager._reading() for node in cluster.nodes.values() if node.host.alive]
    return sum((Counter(reading.moves) for reading in readings), Counter())


def test_each_move_is_counted_once_with_its_reason():
    cluster = holding(9)
    first = moves(cluster)

    cluster.kill("b")
    cluster.run(TTL_S + 0.5)
    assert moves(cluster) - first == Counter(failover=3)

    cluster.start("b")
    cluster.run(2.0)
    assert moves(cluster) - first == Counter(failover=3, balance=3)

    lost = Counter(cluster.nodes["c"].manager._reading().moves)
    cluster.stop("c")
    cluster.run(1.0)
    assert moves(cluster) + lost - first == Counter(failover=3, balance=3, stop=3)
