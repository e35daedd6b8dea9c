"""
Runs one case, and judges it by the third party's record while the fault lasts.

    A minority   From five leases after the fault and the operator's action are complete, each resource must be open
                 95 % of the time, including one that is added then. A backlog or a random stall may take effect later,
                 so 75 % is enough for those faults, which allows one failover. A round trip that varies around the
                 limit may cost its first lease late too. That failover may take two of the six judged leases.
    All nodes    No failover can help, so such runs are only compared with another release; see `sweep`.
    Always       No invariant is violated, and no resource is suspected of crashes. Four leases after the fault, and 8 s
                 at least, every node has a lease and everything is open, without any repair.
"""

import contextlib
import importlib
from collections.abc import Callable, Sequence
from random import Random
from types import ModuleType

import attrs

from pydrm import Resource
from pydrm.errors import DrmError
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.node import SimulatedNode, Version
from pydrm.testing.simulation.replicas import SimulatedReplicas
from pydrm.testing.simulation.stage import PRODUCTION
from tests.scenarios.simulation.lasting.cases import Case
from tests.scenarios.simulation.lasting.faults import EVENT_BYTES, EVENT_INTERVAL_S, Fault
from tests.scenarios.simulation.releases import CURRENT

_ERRATIC = ("narrow", "lossy", "apply", "flapping")
_DRAIN_TIMEOUT_S = 20.0


@attrs.frozen
class Result:
    """
    Attributes:
        open: The percentage of time for which the resources were open during the whole fault.
        worst: That of the worst resource, during the judged part.
        healthy_closed: How many of the healthy nodes' first connections were closed.
    """

    open: float
    worst: int
    healthy_closed: int
    elections: int
    joins: int
    violations: list[str]


def run(case: Case, versions: Sequence[Version] = (CURRENT,)) -> Result:
    """The nodes take turns in running *versions*."""
    one = Run(case, versions)
    with one.cluster:
        return one.judge()


def unexplained(case: Case, result: Result) -> list[str]:
    """Return the violations that no case in docs/reference/cluster.md accounts for."""
    allowed = set()
    if case.fault in ("lossy", "apply", "flapping"):
        allowed |= {"closed", "suspects"}
    if case.two and case.identical:
        allowed.add("closed")  # crash isolation withholds a resource that was on both nodes
    if case.who == "all":
        allowed.add("suspects")
    return [violation for violation in result.violations if violation not in allowed]


class Run:
    def __init__(self, case: Case, versions: Sequence[Version]) -> None:
        self.cluster = _cluster(case, versions)
        self._case = case
        self._random = Random(case.seed)
        self._fault = Fault(case, self.cluster, self._random)
        self._size = case.voters + (case.who == "worker")
        self._ids: list[str] = []
        self._healthy: list[str] = []
        self._shares: list[float] = []
        self._terms: set[int] = set()
        self._has_suspects = self._is_stuck = False

    def judge(self) -> Result:
        case, cluster = self._case, self.cluster
        leader = self._prepare()
        incarnation = leader.state.next_incarnation
        self._begin_fault(leader)
        first = [one for one, *_ in cluster.third_party.held().values()]
        healthy = [one for one in first if one.host.name not in self._fault.nodes]
        self._wait(self._fault.ramp_s)
        self._operate()
        self._wait(5 * case.ttl - 1)
        if case.who != "all":
            self._add(self._caller())
        self._wait(1)
        not_failed_over = {one.host.name for one in first if one.open} & self._fault.nodes
        samples = [self._step() for _ in range(round(6 * case.ttl / EVENT_INTERVAL_S))]
        closed = sum(not one.open for one in healthy)
        worst = min(sum(id in held for held in samples) for id in self._ids) / len(samples)
        failed_over_late = any(not one.open for one in first if one.host.name in not_failed_over)
        found = {
            "closed": case.who != "all" and worst < _open_min(case, failed_over_late),
            "suspects": self._has_suspects,
            "the stop or deploy is stuck": self._is_stuck,
            "not healed": not self._heals(),
        }
        return Result(
            open=round(100 * sum(self._shares) / len(self._shares), 1),
            worst=round(100 * worst),
            healthy_closed=closed,
            elections=len(self._terms) - 1,
            joins=max(state.next_incarnation for state in cluster._states()) - incarnation,
            violations=[*cluster.verify(), *filter(found.get, found)],
        )

    def _prepare(self) -> SimulatedNode:
        """Give each node two resources, and return the leader."""
        cluster, voters = self.cluster, self._case.voters
        assert self._wait(40, lambda: self._is_whole() and sum(node.votes for node in cluster.nodes.values()) == voters)
        cluster.operates = False
        cluster.run(1)
        leader = self._leader()
        for _ in range(2 * self._size):
            self._add(leader)
        if not self._case.young:
            even = _module(leader, "core.commands.nodes").Even(leader.state.next_incarnation - 1)
            leader.host.aside.call_soon(leader._replica.submit, even)
        cluster.run(4 + self._random.random())
        assert self._wait(20, self._is_whole)
        return leader

    def _begin_fault(self, leader: SimulatedNode) -> None:
        case, nodes = self._case, self.cluster.nodes
        followers = [name for name, node in nodes.items() if node.votes and node is not leader]
        self._random.shuffle(followers)
        workers = [name for name, node in nodes.items() if not node.votes]
        first = {"leader": [leader.name], "follower": followers[:1], "worker": workers, "all": nodes}[case.who]
        peer = followers[0] if case.who == "leader" else leader.name
        self._fault.begin([*first, *followers[1 : 1 + case.two]], peer=peer)
        self._healthy = followers[-1:]
        self._terms.add(leader._replica.raft.term)
        if case.identical:
            # The judge of vacant votes waits while there is a fault, but cannot see these.
            self.cluster._is_disturbed = lambda without="": True

    def _heals(self) -> bool:
        self._fault.end()
        self._ids = [id for id in self._ids if id not in self.cluster.uncertain]
        now = self.cluster.scheduler.now
        queued_s = max([0, *(end._arrives_at - now for one in self.cluster.network._streams for end in one.ends)])
        return self._wait(queued_s + max(8, 4 * self._case.ttl), self._is_whole)

    # --- the operator and the app ------------------------------------------------------------------------------------

    def _operate(self) -> None:
        """Stop the slow node, crash and restart it or the current leader, or deploy all nodes."""
        case, cluster, slow = self._case, self.cluster, min(self._fault.nodes)
        if case.action:
            self._wait(3 * case.ttl * self._random.random())
        match case.action:
            case "stop":
                self._size -= not case.identical  # the platform replaces a replica
                self._stop(slow)
            case "restart":
                self._restart(slow)
            case "restart_leader":
                self._restart((self._leader() or self._caller()).name)
            case "deploy" if case.identical:
                old = set(cluster.nodes)
                cluster.roll_out(surge=1)
                if not self._wait(_DRAIN_TIMEOUT_S * len(old), lambda: not old & cluster.nodes.keys()):
                    # As documented, a new replica waits for a voter that has a lease, but is too slow to connect to.
                    slow_nodes = (cluster.nodes[name] for name in self._fault.nodes & cluster.nodes.keys())
                    self._is_stuck = not any(node.manager.status()["lease"]["incarnation"] for node in slow_nodes)
            case "deploy":
                for name, node in cluster.nodes.items():
                    self._stop(name)
                    cluster.start(name)
                    self._wait(_DRAIN_TIMEOUT_S, lambda node=node: node._node is not None and node._node.has_joined)

    def _stop(self, name: str) -> None:
        host = self.cluster.nodes[name].host
        self.cluster.stop(name)
        if not self._wait(_DRAIN_TIMEOUT_S - 1, lambda: not host.alive):
            self._is_stuck = True
            self.cluster.kill(name)

    def _restart(self, name: str) -> None:
        if self._case.identical:
            self.cluster.restart(name, after_s=1)
        else:
            self.cluster.kill(name)
        self._wait(1)
        self.cluster.start(name)

    def _add(self, via: SimulatedNode) -> None:
        self._ids.append(f"r{len(self._ids)}")
        self.cluster.add(Resource(self._ids[-1], kind="held"), via=via.name)

    async def _publish(self, via: SimulatedNode) -> None:
        with contextlib.suppress(DrmError):
            await via.manager.publish("load", {"text": self._random.randbytes(EVENT_BYTES // 2).hex()}, timeout=2)

    def _caller(self) -> SimulatedNode:
        """Return a healthy follower, or a node that has replaced it."""
        nodes = self.cluster.nodes
        return next(nodes[name] for name in (*self._healthy, *reversed(nodes)) if name in nodes)

    # --- observing ---------------------------------------------------------------------------------------------------

    def _wait(self, seconds: float, is_done: Callable[[], bool] = lambda: False) -> bool:
        end = self.cluster.scheduler.now + seconds
        while not is_done() and self.cluster.scheduler.now < end:
            self._step()
        return is_done()

    def _step(self) -> set[str]:
        """Advance time, and return the open resources."""
        if self._fault.nodes and self._fault.needs_events:
            self._caller().host.app.create_task(self._publish(self._caller()))
        self.cluster.run(EVENT_INTERVAL_S)
        held = set(self.cluster.third_party.held())
        if self._fault.nodes:
            self._shares.append(len(held) / len(self._ids))
            if leader := self._leader():
                self._terms.add(leader._replica.raft.term)
                self._has_suspects |= any(_module(leader, "core.decide.placement.isolation").suspected(leader.state))
        return held

    def _leader(self) -> SimulatedNode | None:
        rafts = {node: node._replica.raft for node in self.cluster.nodes.values() if node._replica}
        terms = {node: raft.term for node, raft in rafts.items() if raft and raft.is_leader}
        return max(terms, key=terms.get, default=None)

    def _is_whole(self) -> bool:
        leader = self._leader()
        alive = sum(node.is_alive for node in leader.state.nodes.values()) if leader else 0
        return alive == self._size and self.cluster.third_party.held().keys() >= set(self._ids)


def _open_min(case: Case, failed_over_late: bool) -> float:
    """Return the share of the judged part for which each resource must be open."""
    if case.fault in _ERRATIC:
        return 0.75
    round_trip_varies = case.fault in ("growing", "sudden") and case.jitter > 0.1
    if round_trip_varies and failed_over_late:
        return 2 / 3
    return 0.95


def _cluster(case: Case, versions: Sequence[Version]) -> SimulatedCluster:
    class Cluster(SimulatedReplicas if case.identical else SimulatedCluster):
        made = case.seed

        def _make_node(self, name: str) -> SimulatedNode:
            node = super()._make_node(name)
            self.made += 1
            node.version = self.version = versions[self.made % len(versions)]
            return node

        def _set_up(self, manager, host) -> None:
            held_by = _module(self.nodes[host.name], "testing.simulation.held").held_by
            manager.handler("held", held_by(host, self.third_party, host.random, host.clock), guarded=case.guarded)

    workers = int(case.who == "worker")
    shape = {"nodes": case.voters, "workers": workers}
    if case.identical:
        shape = {"replicas": case.voters + workers, "voters": case.voters, "directories": bool(case.action)}
    settings = {**PRODUCTION, "lease_ttl": case.ttl}
    cluster = Cluster(case.seed, **shape, fast_takeover=case.fast_takeover, settings=settings)
    cluster.third_party.quiet = True
    return cluster


def _module(node: SimulatedNode, name: str) -> ModuleType:
    """Return a module of the release that *node* runs."""
    return importlib.import_module(f"{node.version.check.__module__.partition('.')[0]}.{name}")
