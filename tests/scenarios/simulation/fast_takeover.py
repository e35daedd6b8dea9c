"""Simulated clusters with `fast_takeover`."""

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS

RESOURCES = 12


def filled(cluster: SimulatedCluster, after_s: float = 2.0) -> SimulatedCluster:
    CLUSTERS.append(cluster)
    cluster.run(after_s)
    for number in range(RESOURCES):
        cluster.add(Resource(f"r{number}", kind="held"), via=next(iter(cluster.nodes)))
    cluster.run(1.0)
    assert held(cluster) == RESOURCES
    return cluster


def held(cluster: SimulatedCluster) -> int:
    return len(cluster.third_party.held())
