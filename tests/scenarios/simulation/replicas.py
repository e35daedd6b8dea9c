"""Simulated clusters of identical replicas, and queries about them."""

from collections.abc import Callable

from pydrm import Resource
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.scenarios.simulation.build import CLUSTERS

RESOURCES = 6


def unformed(pods: int, *, lease_ttl: float = 2.0) -> SimulatedReplicas:
    """Pods that only the test starts, stops and operates."""
    cluster = SimulatedReplicas(1, replicas=None, lease_ttl=lease_ttl)
    CLUSTERS.append(cluster)
    cluster.operates = False
    cluster.third_party.quiet = True
    for _ in range(pods):
        cluster.start_pod()
    cluster.run(1.5)
    return cluster


def formed(pods: int, *, lease_ttl: float = 2.0) -> SimulatedReplicas:
    cluster = unformed(pods, lease_ttl=lease_ttl)
    cluster.init(via="p1")
    until(cluster, lambda: not any(map(cluster.unready, cluster.nodes)))
    for number in range(RESOURCES):
        cluster.add(Resource(f"r{number}", kind="held"), via="p1")
    until(cluster, lambda: all_held(cluster))
    return cluster


def until(cluster: SimulatedReplicas, is_true: Callable[[], object], within: float = 15.0) -> None:
    end = cluster.scheduler.now + within
    while not is_true():
        assert cluster.scheduler.now < end, [status(cluster, name)["problem"] for name in cluster.nodes]
        cluster.run(0.1)


def outcome(cluster: SimulatedReplicas, command: Callable[[], None]):
    count = len(cluster.outcomes)
    command()
    until(cluster, lambda: len(cluster.outcomes) > count)
    return cluster.outcomes[-1]


def status(cluster: SimulatedReplicas, name: str):
    return cluster.nodes[name].manager.status()


def all_held(cluster: SimulatedReplicas) -> bool:
    return len(cluster.third_party.held()) == RESOURCES


def spares(cluster: SimulatedReplicas) -> list[str]:
    return [name for name in cluster.nodes if name not in cluster.voting()]


def followers(cluster: SimulatedReplicas) -> list[str]:
    leader = status(cluster, cluster.voting()[0])["leader"].partition("-")[0]
    return [name for name in cluster.voting() if name != leader]


def start_ready(cluster: SimulatedReplicas, pods: int) -> list[str]:
    names = [cluster.start_pod() for _ in range(pods)]
    until(cluster, lambda: not any(map(cluster.unready, names)), within=40.0)
    return names


def stop_all(cluster: SimulatedReplicas, names: list[str]) -> None:
    for name in names:
        cluster.stop(name)
    until(cluster, lambda: cluster.nodes.keys().isdisjoint(names), within=5.0)
