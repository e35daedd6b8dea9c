"""
A simulated cluster of identical replicas, with the platform that runs them and the operator who looks after them.

The platform works like a Kubernetes Deployment with a headless service: it replaces pods, heeds readiness, reuses
addresses, and caches DNS responses. Besides the usual invariants, two clusters must never be able to have quorum.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from pydrm.core.state.records.settings import Settings
from pydrm.errors import DrmError
from pydrm.manager.manager import ResourceManager
from pydrm.manager.views.status import health_of
from pydrm.testing.simulation.cluster import SimulatedCluster
from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.node import SimulatedNode, Version

__all__ = ["SimulatedReplicas"]

_PORT = 7000
_ADDRESSES = [f"127.0.2.{number}" for number in range(1, 41)]
_NOWHERE = "nowhere"  # drops all packets
_STEP_S = 0.1
_GRACE_S = 30.0
_OUTAGE_S = 10.0  # until the operator reacts
_BOTH_VIABLE_S = 1.0  # the survivors of a recovery need a moment to exit


class SimulatedReplicas(SimulatedCluster):
    """
    Pods are named p1, p2 and so on. `nodes` has only those that are running.

    Attributes:
        replicas: How many pods the platform keeps running; None if it starts and stops none.
        dns_ttl_s: How long the two name servers cache the list of pods.
        operates: Whether the operator forms the cluster, and recovers it after a loss of quorum.
        is_calm: Whether there are only planned changes, so that losing a lease or the cluster is a violation.
        repairs_until: The operator has fixed the network, and it must stay intact until then.
        cluster_ids: The ids of all clusters so far.
        outcomes: The result or error of each operator's command.
    """

    def __init__(
        self,
        seed: int,
        *,
        replicas: int | None = 3,
        voters: int = 3,
        lease_ttl: float = 2.0,
        set_up: Callable[[ResourceManager, SimHost], None] | None = None,
        fast_takeover: bool = False,
    ) -> None:
        super().__init__(seed, nodes=0, lease_ttl=lease_ttl, set_up=set_up, fast_takeover=fast_takeover)
        self.replicas = replicas
        self.dns_ttl_s = 0.0
        self.operates = True
        self.is_calm = False
        self.repairs_until = 0.0
        self.cluster_ids: list[str] = []
        self.outcomes: list[Any] = []
        self._voters = voters
        self._started = 0
        self._outdated: set[str] = set()
        self._surge = 1
        self._all_at_once = False
        self._kill_at: dict[str, float] = {}
        self._caches: dict[int, tuple[float, list[str]]] = {}
        self._newest: dict[str, Settings] = {}
        self._quorum_at = self._one_viable_at = self._operates_at = 0.0

    # --- the platform ------------------------------------------------------------------------------------------------

    def start_pod(self) -> str:
        """Start a pod at a random free address, and return its name."""
        self._started += 1
        name = f"p{self._started}"
        used = {self._ip(other) for other in self.nodes}
        self._addresses[name] = f"{self.random.choice([ip for ip in _ADDRESSES if ip not in used])}:{_PORT}"
        self.nodes[name] = node = self._make_node(name)
        node.host.wall_jump_s = self.scheduler.now - node.host.clock.now()  # tokens come from synchronized clocks
        node.host.look_up = lambda _: self.listed(name)
        self.network.cut(name, _NOWHERE)
        super().start(name)
        return name

    def start(self, name: str, version: Version | None = None) -> None:
        """Do nothing: a pod is never restarted."""

    def stop(self, name: str) -> None:
        """Send SIGTERM, and SIGKILL after the grace period."""
        self._kill_at.setdefault(name, self.scheduler.now + _GRACE_S)
        if (running := self.nodes[name]._node) is not None:
            running.got_sigterm = lambda: True
        super().stop(name)

    def interrupt(self, name: str) -> None:
        """Press Ctrl-C."""
        super().stop(name)

    def resume(self, name: str) -> None:
        if name in self.nodes:
            super().resume(name)

    def roll_out(self, *, surge: int, all_at_once: bool = False) -> None:
        """Replace all pods. With *all_at_once*, the old ones stop together when all new ones are ready."""
        self._note(f"rollout with surge {surge}{', all at once' if all_at_once else ''}")
        self._outdated, self._surge, self._all_at_once = set(self.nodes), surge, all_at_once

    def listed(self, name: str) -> list[str]:
        """Return the addresses that the name server of the pod *name* has."""
        server = int(name[1:]) % 2
        since, addresses = self._caches.get(server, (float("-inf"), []))
        if self.scheduler.now >= since + self.dns_ttl_s:
            addresses = [self._ip(pod) for pod in self.nodes]
            self._caches[server] = (self.scheduler.now, addresses)
        return addresses

    def unready(self, name: str) -> str:
        """Return why the pod fails its readiness probe, or ""."""
        health = health_of(self.nodes[name]._node, None, process_stops=name in self._kill_at)
        return health.failure or health.unready

    def _reconcile(self) -> None:
        for name, node in list(self.nodes.items()):
            if node.host.alive and self.scheduler.now >= self._kill_at.get(name, float("inf")):
                self.kill(name)
            if not node.host.alive:
                del self.nodes[name]
                if self.random.random() < 0.5:
                    self.network.give_address(_NOWHERE, self._ip(name))
        if self.replicas is None:
            return
        running = [name for name in self.nodes if name not in self._kill_at]
        old = [name for name in running if name in self._outdated]
        new = [name for name in running if name not in self._outdated]
        surge = len(old) if self._all_at_once or not old else self._surge
        room = min(self.replicas + surge - len(running), len(_ADDRESSES) - len(self.nodes))
        for _ in range(min(self.replicas - len(new), room)):
            if not self.nodes or self.random.random() < 0.3:
                self.start_pod()
        ready = [name for name in running if not self.unready(name)]
        for pods in (old, new):
            self.random.shuffle(pods)
            pods.sort(key=ready.__contains__)
        surplus = max(len(ready) - self.replicas, 0)
        if self._all_at_once and len({*ready} - {*old}) < self.replicas:
            surplus = 0
        for name in [*old[:surplus], *new[: max(len(new) - self.replicas, 0)]]:
            self.stop(name)

    def _addressing(self, name: str) -> dict[str, Any]:
        return {"node": name, "bind": self._addresses[name], "discover": f"pods:{_PORT}", "voters": self._voters}

    def _ip(self, name: str) -> str:
        return self._addresses[name].partition(":")[0]

    # --- the operator ------------------------------------------------------------------------------------------------

    def init(self, *, via: str, replicas: int | None = None, replaces: str = "") -> None:
        """Run `pydrm init`, by default with the number of addresses that the pod *via* sees."""
        count = replicas or len(self.listed(via))
        self._command(via, f"init {count}", lambda manager: manager.replicas.init(count, replaces=replaces))

    def recover(self, *, via: str, force: bool = True) -> None:
        """Run `pydrm recover`."""
        self._command(via, "recover", lambda manager: manager.replicas.recover(force=force))

    def _command(self, via: str, what: str, call: Callable[[ResourceManager], Coroutine[Any, Any, Any]]) -> None:
        async def request(manager: ResourceManager) -> None:
            try:
                self.outcomes.append(await call(manager))
            except DrmError as error:
                self.outcomes.append(error)
                raise

        self._send(via, what, request)

    def _operate(self) -> None:
        now, pods = self.scheduler.now, list(self.nodes)
        if not pods or now < self._operates_at:
            return
        members = [name for name in pods if self.cluster_id(name)]
        if not members and now >= self._quorum_at + (_OUTAGE_S if self.cluster_ids else 0.5):
            # Two operators at once, whose name servers may disagree. Both lists have the oldest pod.
            self._operates_at = now + 1.0
            for via in self.random.sample(pods, min(len(pods), 2)):
                if self._ip(pods[0]) in self.listed(via):
                    self.init(via=via)
        elif members and now >= self._quorum_at + _OUTAGE_S:
            self._repair(members)

    def _repair(self, members: list[str]) -> None:
        """Make all running replicas reachable, as the docs demand, and recover unless that restores the quorum."""
        now = self.scheduler.now
        if now >= self.repairs_until:
            self.heal()
            for name in self.nodes:
                self.resume(name)
            self._caches.clear()
        elif any(state.settings is not None for state in self._states()):
            self.recover(via=self.random.choice(list(self.nodes)))
        else:
            for name in members:
                self.kill(name)
        self._operates_at, self.repairs_until = now + 5.0, now + 10.0

    # --- time and checks ---------------------------------------------------------------------------------------------

    def cluster_id(self, name: str) -> str:
        """Return the id of the cluster that the pod has joined, or ""."""
        replica = self.nodes[name]._replica
        return replica._storage.directory.identity.cluster_id if replica is not None else ""

    def voting(self) -> list[str]:
        """Return the pods that are voters of the newest cluster, running or not."""
        settings = self._newest.get(self.cluster_ids[-1]) if self.cluster_ids else None
        return [voter.name.partition("-")[0] for voter in settings.voters] if settings is not None else []

    def run(self, seconds: float) -> None:
        end = self.scheduler.now + seconds
        while self.scheduler.now < end:
            self._reconcile()
            if self.operates:
                self._operate()
            super().run(min(_STEP_S, end - self.scheduler.now))
            self._look()

    def settle(self, within: float = 180.0) -> None:
        super().settle(within)

    def _look(self) -> None:
        now = self.scheduler.now
        for name, node in self.nodes.items():
            cluster_id = self.cluster_id(name)
            if cluster_id and cluster_id not in self.cluster_ids:
                self._note_cluster(cluster_id)
            settings = node.state.settings if node.state is not None else None
            if settings is not None:
                known = self._newest.get(settings.cluster_id, settings)
                self._newest[settings.cluster_id] = max(settings, known, key=lambda one: one.voters_revision)
            self._look_at(node)
        viable = [id for id, settings in self._newest.items() if self._is_viable(settings)]
        if len(viable) < 2:
            self._one_viable_at = now
        elif now - self._one_viable_at > _BOTH_VIABLE_S:
            self._judge.object(f"there are two clusters: {' and '.join(viable)}")

    def _look_at(self, node: SimulatedNode) -> None:
        running = node._node
        if running is None:
            return
        if running.engine.status().has_majority and not node.host.paused:
            self._quorum_at = self.scheduler.now
        needs_lease = self.is_calm and running.has_joined and not running.is_leaving
        if needs_lease and not running.lease.valid(node.host.clock.now()):
            self._judge.object(f"{node.name} lost its lease although all changes were planned")

    def _is_viable(self, settings: Settings) -> bool:
        pods = [voter.name.partition("-")[0] for voter in settings.voters]
        return 2 * sum(pod in self.nodes and self.cluster_id(pod) == settings.cluster_id for pod in pods) > len(pods)

    def _note_cluster(self, cluster_id: str) -> None:
        self._note(f"cluster {cluster_id} exists")
        if self.cluster_ids:
            if self.is_calm:
                self._judge.object("there are two clusters, although all changes were planned")
            # A recovery may lose acknowledged changes.
            self.uncertain.update(self.acknowledged)
            for id in self.uncertain:
                self.third_party.may_begin_anew(id)
        self.cluster_ids.append(cluster_id)

    def _restore_voters(self) -> None:
        """Do nothing: votes move by themselves."""

    def _unsettled(self) -> str:
        if self._outdated & self.nodes.keys() or self.replicas not in (None, len(self.nodes)):
            return "the platform is still starting or stopping pods"
        for name in self.nodes:
            if why := self.unready(name):
                return f"{name} is not ready: {why}"
        voting = self.voting()
        # Without a spare, a dead voter stays in the list.
        if sum(name in self.nodes for name in voting) != min(self._voters, len(self.nodes)):
            return f"the voters are {', '.join(voting)}, and the pods {', '.join(self.nodes)}"
        for state in self._states():
            if gone := {name.partition("-")[0] for name in state.nodes} - {*self.nodes, *voting}:
                return f"the state still has {', '.join(sorted(gone))}"
        return super()._unsettled()
