"""
The profile `backlogs`: a paused webhook's events fill the state, while nodes lag, return and join.

Links and disks have a finite bandwidth. Sizes and bandwidths in this file are those of a real cluster; see `limits`.
Consecutive seeds take turns with three scenarios:

    minority    Only one follower and a non-voting node have faults. The other voters must keep their leases.
    anyone      All nodes have them, and also crash, freeze and are partitioned.
    rollouts    Identical replicas are replaced by empty ones, which must cost no lease.

Besides the simulator's usual invariants, no link may be closed for a full write buffer, and every node must catch up.

The profile is not in `PROFILES`, because it patches the engine and is of no use for testing a handler.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from pydrm import Resource, ResourceManager
from pydrm.engine.links import link
from pydrm.system.bugs import collect_bugs
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.disk import SimDisk, _NewFile
from pydrm.testing.simulation.faults import Life, RandomFaults
from pydrm.testing.simulation.publishing import TOPIC
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.scenarios.simulation.backlogs.limits import SCALE, shrunk_limits
from tests.scenarios.simulation.build import leader

_LAGGING = {"publish_burst": 1.0, "narrow": 0.15, "stay_away": 0.2, "join_anew": 0.15, "stop_reading": 0.1}
_CRASHES = {"kill": 0.05, "kill_writing": 0.1, "power_cut": 0.03, "stop": 0.05, "isolate": 0.05, "reset": 0.1}
SCENARIOS = {
    "minority": _LAGGING,
    "anyone": {**_LAGGING, **_CRASHES, "disk_stalls": 0.2, "hold_back": 0.1},
    "rollouts": {"publish_burst": 1.0, "rollout": 0.1},
}

_SECONDS = 30.0
_LEASE_TTL_S = 3.0
_FEEDS = 11  # with the webhook, which the check of the balance doesn't see, all nodes hold the same number
_WEBHOOK = "hook"
_WORKER = "w1"
_EVENT_BYTES = (2_000, 100_000, 250_000, 250_000)
_LINK_BYTES_PER_S = 125e6
_NARROW_BYTES_PER_S = (1.25e6, 12.5e6)
_DISK_BYTES_PER_S = 25e6


def scenario_of(seed: int) -> str:
    return list(SCENARIOS)[seed % len(SCENARIOS)]


def live_with_backlogs(seed: int) -> Life:
    """Run one simulation, like `live`."""
    scenario = scenario_of(seed)
    with (
        shrunk_limits(),
        collect_bugs() as bugs,
        _start_cluster(seed, scenario) as cluster,
        _finite_disks(cluster),
        _no_overflows(cluster),
    ):
        faults = BacklogFaults(cluster, scenario)
        leases = _leases(cluster, faults.bystanders)
        faults.run(_SECONDS)
        for name, _ in sorted(leases - _leases(cluster, faults.bystanders)):
            cluster._judge.object(f"{name} lost its lease although it had no fault")
        applied = max(node.applied for node in cluster.nodes.values())
        cluster.settle()
        for name, node in cluster.nodes.items():
            if node.applied < applied:
                cluster._judge.object(f"{name} has not caught up: it is at entry {node.applied} of {applied}")
        return Life([*cluster.verify(), *bugs], cluster.trace, cluster.scheduler.now, cluster.fingerprint())


class BacklogFaults(RandomFaults):
    """
    Adds the faults of this profile.

    Attributes:
        bystanders: The nodes that get no faults.
    """

    def __init__(self, cluster: SimulatedCluster, scenario: str) -> None:
        super().__init__(cluster, SCENARIOS[scenario])
        self.bystanders: list[str] = []
        if scenario == "minority":
            follower = self._random.choice(sorted(cluster.nodes.keys() - {leader(cluster), _WORKER}))
            self.bystanders = sorted(cluster.nodes.keys() - {follower, _WORKER})
        self._away: set[str] = set()
        self._narrow_links: dict[str, float] = {}  # how many bytes per second a node receives from each peer
        cluster.network._sending_s = self._sending_s

    def run(self, seconds: float) -> None:
        super().run(seconds)
        self._narrow_links.clear()

    def _use(self) -> None:
        """Leave the feeds as they are."""

    def _restart_batch(self) -> None:
        for name in sorted(self._cluster.nodes.keys() - self._away):
            if not self._cluster.nodes[name].host.alive and self._random.random() < 0.1:
                self._cluster.start(name)

    def _sending_s(self, source: str, target: str, size: int) -> float:
        return size * SCALE / self._narrow_links.get(target, _LINK_BYTES_PER_S)

    def _victim(self) -> str:
        return self._random.choice(sorted(self._cluster.nodes.keys() - self.bystanders))

    def _publish_burst(self) -> None:
        via = self._any_node()
        for _ in range(self._random.randint(1, 50)):
            self._events.append(f"event-{len(self._events)}")
            self._publish_event(self._events[-1], self._random.choice(_EVENT_BYTES) // SCALE, via)

    def _publish_event(self, id: str, size: int, via: str) -> None:
        async def request(manager: ResourceManager) -> None:
            await manager.publish(TOPIC, b"x" * size, event_id=id, timeout=5)
            self._cluster.published.append(id)
            self._cluster.receiver.promised([(_WEBHOOK, False)], id)

        self._cluster._send(via, f"publish {id}", request)

    def _narrow(self) -> None:
        name, bytes_per_s = self._victim(), self._random.uniform(*_NARROW_BYTES_PER_S)
        self._cluster._record(f"{name} receives {bytes_per_s / 1e6:.1f} MB/s")
        self._narrow_links[name] = bytes_per_s
        self._later(2.0, 10.0, lambda: self._narrow_links.pop(name, None))

    def _stay_away(self) -> None:
        """Kill a node for long enough to miss a large part of the log. One voter is away at a time."""
        name = self._victim()
        if name in self._away or (name != _WORKER and self._away - {_WORKER}):
            return
        self._cluster.kill(name)
        self._away.add(name)
        self._later(2.0, 15.0, lambda: self._away.discard(name))

    def _join_anew(self) -> None:
        self._cluster.wipe(_WORKER)

    def _stop_reading(self) -> None:
        """Block an engine for less than the idle timeout, so that its links stay open and fill up."""
        self._cluster.block_engine(self._victim(), self._random.uniform(0.5, 2.0))


def _start_cluster(seed: int, scenario: str) -> SimulatedCluster:
    """Return a settled cluster with feeds and a paused webhook, which `settle` resumes."""
    if scenario == "rollouts":
        cluster = SimulatedReplicas(seed, lease_ttl=_LEASE_TTL_S, directories=seed % 2 == 0)
        cluster.is_calm = True
    else:
        cluster = SimulatedCluster(seed, workers=1, lease_ttl=_LEASE_TTL_S)
    cluster.receiver.may_drop = False
    cluster.settle()
    via = min(cluster.nodes)
    cluster.add(cluster.webhook(_WEBHOOK, once=False), via=via)
    for number in range(_FEEDS):
        cluster.add(Resource(f"r{number}", kind="held"), via=via)
    cluster.run(1.0)
    cluster.pause_resource(_WEBHOOK, via=via)
    cluster.run(1.0)
    return cluster


def _leases(cluster: SimulatedCluster, names: list[str]) -> set[tuple[str, int]]:
    """Return the name and the incarnation of each of these nodes that has a lease."""
    leases = {name: cluster.nodes[name].manager.status()["lease"] for name in names}
    return {(name, lease["incarnation"]) for name, lease in leases.items() if lease["valid"]}


@contextmanager
def _no_overflows(cluster: SimulatedCluster) -> Iterator[None]:
    """Make it a violation if a link is closed for its full write buffer, even if logging is disabled."""
    with mock.patch.object(link._log, "warning", lambda text, *values, **_: cluster._judge.object(text % values)):
        yield


@contextmanager
def _finite_disks(cluster: SimulatedCluster) -> Iterator[None]:
    """Make the sync of a snapshot occupy its disk, so that the journal's syncs wait behind it."""
    create = SimDisk.create

    def create_slow_file(disk: SimDisk, path: Path) -> _SlowFile:
        (host,) = [node.host for node in cluster.nodes.values() if node.host.disk is disk]
        return _SlowFile(create(disk, path), host)

    with mock.patch.object(SimDisk, "create", create_slow_file):
        yield


class _SlowFile:
    """Unlike a file of `LocalDisk`, it never syncs by itself. So a received snapshot stalls its disk for longer."""

    def __init__(self, file: _NewFile, host) -> None:
        self.discard = file.discard
        self._file = file
        self._host = host
        self._unsynced_bytes = 0

    def write(self, data: bytes) -> None:
        self._file.write(data)
        self._unsynced_bytes += len(data)

    def sync(self) -> None:
        self._host.stall_disk(self._unsynced_bytes * SCALE / _DISK_BYTES_PER_S)
        self._unsynced_bytes = 0

    def commit(self) -> None:
        self.sync()
        self._file.commit()
