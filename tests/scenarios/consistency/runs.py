"""
Records the history of one seed: concurrent calls on all nodes of a simulated cluster, under faults.

The simulator only supplies hosts, a network and disks; its judges are off. So a history has no threads, `Client` or
real sockets. Nor does it have `overlap`, identical replicas or `recover`, which waive some of the checker's rules.
"""

from collections.abc import Callable, Coroutine, Sequence
from random import Random
from typing import Any, NamedTuple

from pydrm.testing.simulation.cluster import SimulatedCluster, SimulatedNode, Version
from tests.scenarios.consistency import checker
from tests.scenarios.consistency.callers import Workload
from tests.scenarios.consistency.faults import FAULTS, Faults
from tests.scenarios.consistency.history import History

_PATIENCE_S = 60.0
_DRIFT = 0.0049  # just within what leases allow for


class Run(NamedTuple):
    """
    Attributes:
        violations: Those of the checker, and anything that crashed or hung.
        versions: The versions that its processes ran.
    """

    violations: list[str]
    history: History
    faults: list[str]
    versions: set[Version]


def record(
    seed: int,
    *,
    seconds: float = 10.0,
    faults: Sequence[str] = FAULTS,
    release: Version | None = None,
    **options: Any,
) -> Run:
    """
    Make calls under *faults* for about *seconds* of virtual time, repair the cluster, and check the history.

    Args:
        release: Another version of pydrm. Node a starts with it, b without it, and other processes choose at random.
        options: Arguments of `SimulatedCluster`. They replace those that *seed* chooses.
    """
    random = Random(seed)
    voters = random.choice((1, 3, 3, 3, 5) if release is None else (3, 3, 3, 5))
    options = {
        "nodes": voters,
        "workers": random.choice((0, 1)) if voters > 1 else 2,
        "lease_ttl": random.choice((2, 3, 3, 10)),
        "fast_takeover": random.random() < 0.3,
    } | options
    workload = Workload(Random(random.random()), options["nodes"] + options["workers"])
    with _UnjudgedCluster(seed, release, set_up=workload.set_up, **options) as cluster:
        schedule = Faults(cluster, random, faults)
        _prepare(cluster, workload, random)
        _call_under_faults(cluster, workload, schedule, seconds)
        problems = _finish(cluster, workload, schedule) + schedule.failures + cluster.scheduler.errors
    history = workload.history
    return Run(checker.violations(history) + problems, history, schedule.injected, cluster.versions)


class _UnjudgedCluster(SimulatedCluster):
    def __init__(self, seed: int, release: Version | None, **options: Any) -> None:
        self.versions: set[Version] = set()
        self._release = release
        super().__init__(seed, **options)

    def start(self, name: str, version: Version | None = None) -> None:
        if self._release is not None:
            first = {"a": self._release, "b": Version()} if self.nodes[name].manager is None else {}
            version = first.get(name) or self.random.choice((self._release, Version()))
        super().start(name, version)
        self.versions.add(self.nodes[name].version)

    def _make_node(self, name: str) -> SimulatedNode:
        node = super()._make_node(name)
        node.host._engine_stepped = lambda: None
        return node

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], bool]:
        """Start *work* on the app's loop of node *name*, and return a function that says whether it has succeeded."""
        loop, tasks = self.nodes[name].host.app, []
        loop.call_soon(lambda: tasks.append(loop.create_task(work())))
        return lambda: bool(tasks) and tasks[0].done() and tasks[0].result() is None

    def wait_until(self, condition: Callable[[], bool]) -> bool:
        end = self.scheduler.now + _PATIENCE_S
        while not condition() and self.scheduler.now < end:
            self.scheduler.run_until(self.scheduler.now + 0.1)
        return condition()


def _prepare(cluster: _UnjudgedCluster, workload: Workload, random: Random) -> None:
    manager = workload.processes["a"].manager

    async def add_paused_webhook() -> None:
        """The cluster keeps each event until this webhook has delivered it."""
        await manager.start()
        await manager.add(cluster.webhook("hook", once=False))
        await manager.pause("hook")

    # Until the last node has joined, the cluster may lack the protocol that events need.
    assert cluster.wait_until(lambda: all(node.applied for node in cluster.nodes.values()))
    cluster.scheduler.run_until(cluster.scheduler.now + 2.0)
    assert cluster.wait_until(cluster.spawn("a", add_paused_webhook))
    for name in cluster.nodes:
        cluster.set_rate(name, 1 + random.uniform(-_DRIFT, _DRIFT))


def _call_under_faults(cluster: _UnjudgedCluster, workload: Workload, faults: Faults, seconds: float) -> None:
    workload.is_calling, end = True, cluster.scheduler.now + seconds
    faults.wait(0.5)
    while cluster.scheduler.now < end:
        faults.inject()
        if running := [name for name, node in cluster.nodes.items() if node.state is not None]:
            name = workload.random.choice(running)
            cluster.spawn(name, workload.processes[name].remove_unused)
    workload.is_calling = False


def _finish(cluster: _UnjudgedCluster, workload: Workload, faults: Faults) -> list[str]:
    """Repair the cluster and have each node read everything. Return what prevented that."""
    processes = workload.processes

    def have_calls_ended() -> bool:
        return not any(processes[name].pending for name, node in cluster.nodes.items() if node.host.alive)

    # A fault may outlast the first repair: a stalled disk, or a voter's removal that is still on its way.
    if not (faults.repair() and cluster.wait_until(have_calls_ended)):
        return ["the cluster did not recover, or a call outlasted its timeout"]
    faults.wait(5.0)
    if not faults.repair():
        return ["the cluster did not stay repaired"]
    return [
        f"{name} did not catch up"
        for name in cluster.nodes
        if not cluster.wait_until(cluster.spawn(name, processes[name].read_everything))
    ]
