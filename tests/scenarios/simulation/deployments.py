"""Simulated Deployments of identical replicas, which heal without a command."""

from pydrm import Resource
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.scenarios.simulation.build import CLUSTERS
from tests.scenarios.simulation.replicas import RESOURCES, all_held, until

TTL_S = 2.0
LOST = "the quorum was lost although no majority was destroyed at once"


def deployed(*zones: str, pods: int = 3, **options) -> SimulatedReplicas:
    """Return a cluster with one pod in each of *zones*, or else with *pods*, and without an operator."""
    cluster = SimulatedReplicas(1, replicas=None, lease_ttl=TTL_S, **options)
    CLUSTERS.append(cluster)
    cluster.operates, cluster.third_party.quiet = False, True
    for zone in zones or [""] * pods:
        cluster.start_pod(zone=zone)
    cluster.run(0.5)
    cluster.init(via="p1")
    until(cluster, lambda: not any(map(cluster.unready, cluster.nodes)))
    for number in range(RESOURCES):
        cluster.add(Resource(f"r{number}", kind="held"), via="p1")
    until(cluster, lambda: all_held(cluster))
    return cluster


def aged(cluster: SimulatedReplicas) -> SimulatedReplicas:
    """Run until a crash would no longer be blamed on the resources."""
    cluster.run(TTL_S + 6.0)
    return cluster


def assert_healed(cluster: SimulatedReplicas) -> None:
    cluster.crashing.clear()
    cluster.run(8.0)  # long enough for the judge
    assert cluster.verify() == []
    assert len(cluster.third_party.held()) >= RESOURCES
