"""Common simulated clusters and queries about them."""

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster

__all__ = ["CLUSTERS", "TTL_S", "holding", "leader", "loads"]

TTL_S = 2.0

# Every cluster that the test at hand has made; they are closed after it.
CLUSTERS: list[SimulatedCluster] = []


def holding(resources: int, *, nodes: int = 3, workers: int = 0, seed: int = 1) -> SimulatedCluster:
    """Return a settled cluster."""
    cluster = SimulatedCluster(seed, nodes=nodes, workers=workers, lease_ttl=TTL_S)
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    for number in range(resources):
        cluster.add(Resource(f"r{number}", kind="held"), via="a")
    cluster.run(1.0)
    assert loads(cluster) == [resources // (nodes + workers)] * (nodes + workers)
    return cluster


def loads(cluster: SimulatedCluster) -> list[int]:
    held = cluster.third_party.held()
    return [sum(held[id][0].host is node.host for id in held) for node in cluster.nodes.values()]


def leader(cluster: SimulatedCluster) -> str:
    return next(node.manager.status()["leader"] for node in cluster.nodes.values() if node.host.alive)
