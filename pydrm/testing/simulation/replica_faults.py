"""Random changes and faults for a cluster of identical replicas; see `RandomFaults`."""

from __future__ import annotations

from functools import partial
from random import Random

from pydrm.testing.simulation.replicas import SimulatedReplicas

__all__ = ["ReplicaFaults"]


class ReplicaFaults:
    """Each public method is a fault that a profile can name."""

    def __init__(self, cluster: SimulatedReplicas, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        cluster.dns_ttl_s = random.choice([0.0, 5.0, 30.0])
        # Handlers that refuse to close keep old pods running for `drain_timeout`, which makes a run much slower.
        cluster.third_party.moody = random.random() < 0.2

    def rollout(self) -> None:
        if self._cluster.cluster_ids:
            surge = self._random.choice([1, self._cluster.replicas or 1])
            self._cluster.roll_out(surge=surge, all_at_once=surge > 1 and self._random.random() < 0.5)

    def scale(self) -> None:
        if self._cluster.cluster_ids:
            self._cluster.replicas = self._random.choice([1, 2, 3, 3, 4, 5, 7])

    def stale_dns(self) -> None:
        self._cluster.dns_ttl_s = self._random.choice([0.0, 5.0, 30.0])

    def crash(self) -> None:
        """Kill one pod, or sometimes two."""
        for name in self._pods(1 if self._random.random() < 0.8 else 2):
            self._random.choice([self._cluster.kill, self._cluster.power_cut])(name)

    def freeze(self) -> None:
        for name in self._pods(1):
            self._cluster.pause(name)
            self._cluster.scheduler.call_later(6 * self._random.random(), partial(self._cluster.resume, name))

    def split(self) -> None:
        """Partition the pods, sometimes for long enough that a voter counts as dead."""
        cluster = self._cluster
        if side := self._pods(self._random.randint(1, max(len(cluster.nodes) // 2, 1))):
            cluster.partition(side, [name for name in cluster.nodes if name not in side])
            cluster.scheduler.call_later(40 * self._random.random() ** 3, cluster.heal)

    def init_again(self) -> None:
        """Run `pydrm init` by mistake. It must fail unless DNS hides the whole cluster."""
        cluster = self._cluster
        members = {cluster._ip(name) for name in cluster.nodes if cluster.cluster_id(name)}
        # New pods are the ones that could form a second cluster.
        via = min(cluster.nodes, key=cluster.cluster_id, default="")
        if via and members & {*cluster.listed(via)}:
            cluster.init(via=via, replicas=self._random.randint(1, len(cluster.nodes)))

    def _pods(self, count: int) -> list[str]:
        """Choose up to *count* pods; none while the operator is at work."""
        cluster = self._cluster
        if cluster.scheduler.now < cluster.repairs_until or not cluster.cluster_ids:
            return []
        return self._random.sample(list(cluster.nodes), min(count, len(cluster.nodes)))
