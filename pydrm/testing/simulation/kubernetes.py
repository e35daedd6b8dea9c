"""
Simulated identical replicas with `pod_selector`, and the faults of the pod list. No operator ever runs a command.

The list and the DNS records show what the kubelets last reported. A report comes late, and not at all from a machine
that is cut off. Besides the usual invariants, no empty cluster may be formed while a listed pod has the state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial
from random import Random
from typing import Any

from pydrm.engine.discovery.pods import Pod, PodListFailed
from pydrm.testing.simulation.replica_faults import ReplicaFaults
from pydrm.testing.simulation.replicas import SimulatedReplicas

__all__ = ["KubernetesFaults", "SimulatedKubernetes"]

GRACE_S = 12.0  # of a force-deleted pod
_REPORTS_PER_STEP = 0.2


class SimulatedKubernetes(SimulatedReplicas):
    """
    Attributes:
        reports: The pods in the API, by name.
        unreported: The pods that cannot reach the API, nor can their kubelets.
        api_failures: The share of requests that fail.
        api_delay_s: The longest time between reading a list and its arrival.
        api_requests: How often the pods have been listed.
    """

    def __init__(self, seed: int, **settings: Any) -> None:
        super().__init__(seed, directories=True, **settings)
        self.operates = False
        self.restart_after_s = 1.0
        self.reports: dict[str, Pod] = {}
        self.unreported: set[str] = set()
        self.api_failures = self.api_delay_s = 0.0
        self.api_requests = 0
        self._isolated: set[str] = set()
        self._with_state: set[str] = set()

    def start_pod(self, *, zone: str = "", machine: str = "") -> str:
        name = super().start_pod(zone=zone, machine=machine)
        self.reports[name] = Pod(name, name, grace_s=GRACE_S)
        self._cut(name, self._isolated)
        return name

    def isolate_pods(self, names: Collection[str]) -> None:
        """Separate these pods from all others, including future ones, until `heal`."""
        self._note(f"{', '.join(names)} are isolated")
        self._isolated |= {*names}
        for name in self.nodes.keys() - {*names}:
            self._cut(name, names)

    def force_delete(self, name: str) -> None:
        """Remove the pod from the API. It is replaced at once, but runs until its grace period has passed."""
        self._note(f"{name} is force-deleted")
        self.reports.pop(name, None)
        self._kill_at[name] = min(self._kill_at.get(name, float("inf")), self.scheduler.now + GRACE_S)

    def heal(self) -> None:
        super().heal()
        self._isolated.clear()
        self.unreported.clear()

    def settle(self, within: float = 180.0) -> None:
        self.api_failures = self.api_delay_s = 0.0
        super().settle(within)

    def listed(self, name: str) -> list[str]:
        published = {ip for pod in self.reports.values() for ip in pod.ips}
        # The cache of the base class has the pods that existed; only those that were reported get a record.
        return [ip for ip in super().listed(name) if ip in published or ip not in map(self._ip, self.nodes)]

    def _cut(self, name: str, others: Collection[str]) -> None:
        for other in others:
            self.network.cut(name, other)
            self.network.cut(other, name)

    def _addressing(self, name: str) -> dict[str, Any]:
        self.nodes[name].host.list_pods = partial(self._list_pods, name)
        return super()._addressing(name) | {"pod_selector": "app=orders"}

    async def _list_pods(self, name: str) -> list[Pod]:
        self.api_requests += 1
        await asyncio.sleep(0.005)
        pods = list(self.reports.values())
        fails = name in self.unreported or self.random.random() < self.api_failures
        await asyncio.sleep(0.005 + self.api_delay_s * self.random.random())
        if fails:
            raise PodListFailed("HTTP 429", retry_s=self.random.choice([0.0, 1.0, 4.0]))
        return pods

    def _reconcile(self) -> None:
        super()._reconcile()
        for name in [name for name in self.reports if name not in self.unreported]:
            if self.random.random() >= _REPORTS_PER_STEP:
                continue
            if name in self.nodes:
                self.reports[name] = Pod(name, name, (self._ip(name),), True, self.nodes[name].host.alive, GRACE_S)
            else:
                del self.reports[name]

    def _look(self) -> None:
        super()._look()
        for name, node in self.nodes.items():
            if node.state is not None and node.state.settings is not None:
                self._with_state.add(node.member_name)
            elif node._replica is not None and node._replica._storage.directory.identity.obsolete:
                self._with_state.discard(self._pods[name].member)

    def _note_cluster(self, cluster_id: str) -> None:
        super()._note_cluster(cluster_id)
        replicas = [self.nodes[name]._replica for name in self.nodes if self.cluster_id(name) == cluster_id]
        if any(one is not None and not one._storage.directory.identity.replaces for one in replicas):
            copies = [name for name, pod in self._pods.items() if pod.member in self._with_state]
            if copies := [name for name in copies if name in self.reports and self.cluster_id(name) != cluster_id]:
                self._judge.object(f"an empty cluster was formed although {', '.join(copies)} had the state")


class KubernetesFaults(ReplicaFaults):
    """Each public method is a fault that a profile can name."""

    def __init__(self, cluster: SimulatedKubernetes, random: Random) -> None:
        super().__init__(cluster, random)
        self._kubernetes = cluster

    def api_trouble(self) -> None:
        self._kubernetes.api_failures = self._random.choice([0.0, 0.0, 0.3, 1.0])
        self._kubernetes.api_delay_s = self._random.choice([0.0, 1.0, 5.0, 20.0])

    def lose_majority(self) -> None:
        """Destroy all pods but one or two, or all of them."""
        for name in self._pods(len(self._cluster.nodes))[self._random.choice([0, 1, 1, 2]) :]:
            self._cluster.power_cut(name)
            self._cluster.delete(name)

    def crash_loop(self) -> None:
        for name in self._pods(self._random.randint(1, 2)):
            self._cluster.restart(name, after_s=30 * self._random.random())

    def cut_off_machines(self) -> None:
        """For a long time, some pods cannot reach the others, or the API, or neither."""
        cluster, random = self._kubernetes, self._random
        names = self._pods(random.randint(1, max(len(cluster.nodes) - 1, 1)))
        if random.random() < 0.7:
            cluster.isolate_pods(names)
        if random.random() < 0.7:
            cluster.unreported |= {*names}
        cluster.scheduler.call_later(random.uniform(10.0, 40.0), cluster.heal)

    def force_delete(self) -> None:
        """Force-delete most pods on healthy machines. Sometimes their replacements cannot reach them."""
        cluster = self._kubernetes
        names = self._pods(len(cluster.nodes))[self._random.randint(0, 1) :]
        for name in names:
            cluster.force_delete(name)
        if self._random.random() < 0.5:
            cluster.isolate_pods(names)

    def _pods(self, count: int) -> list[str]:
        """Choose up to *count* running pods, even before the first cluster is formed."""
        running = self._cluster.running()
        return self._random.sample(running, min(count, len(running)))
