"""
Simulated identical replicas with `pod_selector`, and the faults of the pod list. No operator ever runs a command.

The list and the DNS records show what the kubelets last reported. A report comes late, and not at all from a machine
that is cut off. The list is served as the API's JSON, which the replicas read as they do in production. Besides the
usual invariants, no empty cluster may be formed while a listed pod has the state.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from random import Random
from typing import Any

import attrs
from msgspec.structs import replace

from pydrm.core.state.records.settings import Voter
from pydrm.engine.discovery.pods import Pod, PodListFailed
from pydrm.engine.links.frames import Frame, Probe, ProbeResponse, ReplicaStatus
from pydrm.engine.links.link import Link
from pydrm.manager.lifecycle.kubernetes import read_pods
from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.pod_templates import JOB, OTHER_APP, PORT, WORKER, Report, Template, pod_list
from pydrm.testing.simulation.replica_faults import ReplicaFaults
from pydrm.testing.simulation.replicas import SimulatedReplicas

__all__ = ["KubernetesFaults", "SimulatedKubernetes"]

GRACE_S = 12.0  # of a force-deleted pod
_REPORTS_PER_STEP = 0.2


class SimulatedKubernetes(SimulatedReplicas):
    """
    Attributes:
        template: The template of new replicas. The headless Service has its selector.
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
        self.template = Template()
        self.reports: dict[str, Report] = {}
        self.unreported: set[str] = set()
        self.api_failures = self.api_delay_s = 0.0
        self.api_requests = self._moves = 0
        self._templates: dict[str, Template] = {}
        self._foreign: set[str] = set()
        self._foreign_listeners: dict[str, Any] = {}  # listeners, by address
        self._isolated: set[str] = set()
        self._with_state: set[str] = set()

    def start_pod(self, *, zone: str = "", machine: str = "") -> str:
        name = super().start_pod(zone=zone, machine=machine)
        self.reports[name] = Report(self._templates[name], grace_s=GRACE_S)
        self._cut(name, self._isolated)
        return name

    def start_foreign_pod(self, template: Template, *, is_silent: bool = False, has_started: bool = True) -> str:
        """Add a pod that runs no replica. It refuses connections or drops them, until `finish`."""
        name, ip = f"f{len(self._foreign) + 1}", f"127.0.3.{len(self._foreign) + 1}"
        self._record(f"{name} of {template.workload} starts")
        self._foreign.add(name)
        self.network.give_address("nowhere" if is_silent else name, ip)
        self.reports[name] = Report(template, ip, has_started, has_started, GRACE_S)
        return name

    def finish(self, name: str) -> None:
        """End a pod from `start_foreign_pod`."""
        del self.reports[name]

    def use_mesh(self) -> None:
        """Give new pods a proxy, and let it accept all connections between pods."""
        self.template = attrs.evolve(self.template, has_sidecar=True)
        self.network.meshed_ports.add(PORT)

    def relabel(self, **changes: Any) -> None:
        """Change the pod template and the Service with one `kubectl apply`."""
        self.template = attrs.evolve(self.template, revision=self.template.revision + 1, **changes)
        self._record(f"the selector is {self.template.selector}")

    def reboot(self, names: Collection[str], *, namespace: str = "staging") -> None:
        """Restart pods at new addresses. A cluster of the same name in *namespace* takes their former ones."""
        for name in names:
            self.power_cut(name)
        for name in names:
            self._moves += 1
            former, self._addresses[name] = self._ip(name), f"127.0.4.{self._moves}:{PORT}"
            self.network.give_address(name, self._ip(name))
            self._record(f"{name} moves to {self._ip(name)}")
            self.restart(name, after_s=self.random.uniform(0.5, 3.0))
            host = SimHost(f"{namespace}/{former}", self.scheduler, self.network, Random(self.random.random()))
            accept: Callable[[], Any] = partial(Link, _ForeignLeader(f"{former}:{PORT}", namespace))
            self.network.give_address(host.name, former)
            self._foreign_listeners[former] = self.network.listen(host, host.aside, accept, former, PORT)

    def isolate_pods(self, names: Collection[str]) -> None:
        """Separate these pods from all others, including future ones, until `heal`."""
        self._record(f"{', '.join(names)} are isolated")
        self._isolated |= {*names}
        for name in self.nodes.keys() - {*names}:
            self._cut(name, names)

    def force_delete(self, name: str) -> None:
        """Remove the pod from the API. It is replaced at once, but runs until its grace period has passed."""
        self._record(f"{name} is force-deleted")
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
        published = {one.ip for one in self.reports.values() if one.template.matches(self.template.selector)}
        foreign = [self.reports[other].ip for other in sorted(self._foreign & self.reports.keys())]
        # The cache of the base class has the pods that existed; only those that were reported get a record.
        return [ip for ip in super().listed(name) if ip in published or ip not in map(self._ip, self.nodes)] + [
            ip for ip in foreign if ip in published
        ]

    def _start_process(self, name: str) -> None:
        if self._ip(name) in self._foreign_listeners:
            self._foreign_listeners.pop(self._ip(name)).close()
        super()._start_process(name)

    def _cut(self, name: str, others: Collection[str]) -> None:
        for other in others:
            self.network.cut(name, other)
            self.network.cut(other, name)

    def _addressing(self, name: str) -> dict[str, Any]:
        selector = self._templates.setdefault(name, self.template).selector
        self.nodes[name].host.list_pods = _Lister("default", partial(self._list_pods, name, selector))
        return super()._addressing(name) | {"pod_selector": selector}

    async def _list_pods(self, name: str, selector: str) -> list[Pod]:
        self.api_requests += 1
        await asyncio.sleep(0.005)
        reports = dict(self.reports)
        fails = name in self.unreported or self.random.random() < self.api_failures
        await asyncio.sleep(0.005 + self.api_delay_s * self.random.random())

        async def fetch(query: Mapping[str, str]) -> bytes:
            if fails:
                raise PodListFailed("HTTP 429", retry_s=self.random.choice([0.0, 1.0, 4.0]))
            return pod_list(reports, query.get("labelSelector", ""))

        return await read_pods(fetch, selector, own_name=name, port=PORT)

    def _reconcile(self) -> None:
        super()._reconcile()
        for name in [name for name in self.reports if name not in self.unreported and name not in self._foreign]:
            if self.random.random() >= _REPORTS_PER_STEP:
                continue
            if name in self.nodes:
                is_running = self.nodes[name].host.alive
                self.reports[name] = Report(self._templates[name], self._ip(name), True, is_running, GRACE_S)
            else:
                del self.reports[name]

    def _check(self) -> None:
        super()._check()
        for name, node in self.nodes.items():
            if node.state is not None and node.state.settings is not None:
                self._with_state.add(node.member_name)
            elif node._replica is not None and node._replica._storage.directory.identity.obsolete:
                self._with_state.discard(self._pods[name].member)

    def _record_cluster(self, cluster_id: str) -> None:
        super()._record_cluster(cluster_id)
        replicas = [self.nodes[name]._replica for name in self.nodes if self.cluster_id(name) == cluster_id]
        if any(one is not None and not one._storage.directory.identity.replaces for one in replicas):
            copies = [name for name, pod in self._pods.items() if pod.member in self._with_state]
            if copies := [name for name in copies if name in self.reports and self.cluster_id(name) != cluster_id]:
                self._judge.object(f"an empty cluster was formed although {', '.join(copies)} had the state")


@attrs.frozen
class _Lister:
    namespace: str
    _list: Callable[[], Awaitable[list[Pod]]]

    async def __call__(self) -> list[Pod]:
        return await self._list()


@attrs.frozen
class _ForeignLeader:
    """Responds to probes as the leader of an unrelated cluster with the same name and credentials."""

    address: str
    namespace: str

    def link_received(self, link: Link, frame: Frame) -> None:
        if isinstance(frame, Probe):
            me, cluster = Voter("foreign-1", "foreign", self.address), frame.status.cluster
            leader = {"has_quorum": True, "leads": True, "voters": (me,), "revision": 1, "namespace": self.namespace}
            status = ReplicaStatus(cluster, me.name, me.replica_id, "voter", me.address, cluster_id="foreign")
            link.send(ProbeResponse(replace(status, **leader)))
        link.close_after_flush()

    def link_opened(self, link: Link) -> None: ...

    def link_ready(self, link: Link) -> None: ...

    def link_failed(self, link: Link, error: Exception) -> None: ...

    def link_closed(self, link: Link) -> None: ...


class KubernetesFaults(ReplicaFaults):
    """Each public method is a fault that a profile can name."""

    def __init__(self, cluster: SimulatedKubernetes, random: Random) -> None:
        super().__init__(cluster, random)
        self._kubernetes = cluster
        if random.random() < 0.3:
            cluster.use_mesh()
        cluster.template = attrs.evolve(cluster.template, declares_port=random.random() < 0.8)

    def foreign_pod(self) -> None:
        """Start a worker or a Job with the app's label, or a pod of another app that uses pydrm."""
        cluster, random = self._kubernetes, self._random
        template = attrs.evolve(random.choice([WORKER, JOB, JOB, OTHER_APP]), has_sidecar=cluster.template.has_sidecar)
        # Only a refusal shows that a pod with the app's environment runs no replica.
        name = cluster.start_foreign_pod(template, is_silent=not template.shares_environment and random.random() < 0.5)
        if template.is_job:
            cluster.scheduler.call_later(random.uniform(1.0, 15.0), partial(cluster.finish, name))

    def change_labels(self) -> None:
        """Roll out another label and selector. Sometimes a network policy separates the new pods from the old."""
        cluster = self._kubernetes
        if cluster.cluster_ids:
            cluster.relabel(track=f"t{cluster.template.revision}")
            if self._random.random() < 0.5:
                cluster.isolate_pods(cluster.running())
                cluster.scheduler.call_later(self._random.uniform(10.0, 40.0), cluster.heal)
            self.rollout()

    def reboot(self) -> None:
        self._kubernetes.reboot(self._pods(self._random.choice([1, len(self._cluster.nodes)])))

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
