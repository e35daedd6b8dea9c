"""
Faults that stay on some nodes until the run ends them.

    growing    The round trip grows for three leases, so that no heartbeat is missed.
    sudden     It grows at once.
    narrow     A link carries less than the app publishes.
    lossy      Each lost packet holds up its stream until TCP sends it again.
    apply      Applying the published events keeps the engine's thread busy.
    disk       Syncs are slow.
    cut        The links to all other nodes are cut, in one direction or both.
    partial    Only the link between the leader and one follower is.
    flapping   The links are cut and restored in turn.
"""

from collections.abc import Collection
from itertools import permutations
from random import Random

from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.node import SimulatedNode
from tests.scenarios.simulation.lasting.cases import Case

EVENT_BYTES = 32_000
EVENT_INTERVAL_S = 0.2
_FAST_S = 0.0002


class Fault:
    """
    Attributes:
        nodes: The names of the nodes that have the fault now.
        ramp_s: How long it takes to reach its full size.
    """

    def __init__(self, case: Case, cluster: SimulatedCluster, random: Random) -> None:
        self.nodes: set[str] = set()
        self.ramp_s = 3 * case.ttl if case.fault == "growing" else 0
        self.needs_events = case.fault in ("narrow", "apply")
        self._case = case
        self._cluster = cluster
        self._random = random
        self._began_at = 0.0
        # Only the log's direction has enough traffic to fill a narrow link.
        self._way = case.way if case.fault != "narrow" else "out" if case.who == "leader" else "in"
        cluster.network.latency, cluster.network._sending_s = self._latency, self._sending_s

    def begin(self, nodes: Collection[str], *, peer: str) -> None:
        """*peer* is the other end of a partial partition."""
        case, cluster = self._case, self._cluster
        self.nodes, self._began_at = set(nodes), cluster.scheduler.now
        match case.fault:
            case "disk":
                for name in sorted(nodes):
                    cluster.slow_disk(name, case.ttl * (0.05 + case.size * (0.3 if case.who == "all" else 1)))
            case "apply":
                for name in sorted(nodes):
                    self._apply_slowly(cluster.nodes[name])
            case "cut":
                self._cut()
            case "partial":
                self._cut(peer)
            case "flapping":
                self._flap()

    def end(self) -> None:
        self.nodes = set()
        self._cluster.heal()
        for name in self._cluster.nodes:
            self._cluster.slow_disk(name, 0.0003)

    def _affects(self, source: str, target: str) -> bool:
        return (self._way != "in" and source in self.nodes) or (self._way != "out" and target in self.nodes)

    def _latency(self, source: str, target: str) -> float:
        case = self._case
        if case.fault not in ("growing", "sudden") or not self._affects(source, target):
            return _FAST_S * (0.5 + self._random.random())
        round_trip_s = case.ttl * (0.05 + 0.75 * case.size if case.who == "all" else 0.2 + case.size)
        grown = min(1, (self._cluster.scheduler.now - self._began_at) / self.ramp_s) if self.ramp_s else 1
        share = 0.5 if case.way == "both" or case.who == "all" else 1
        return _FAST_S + round_trip_s * grown * share * (1 - case.jitter * self._random.random())

    def _sending_s(self, source: str, target: str, size: int) -> float:
        case = self._case
        if case.fault not in ("narrow", "lossy") or not self._affects(source, target):
            return 0.0
        if case.fault == "narrow":
            return size / (EVENT_BYTES / EVENT_INTERVAL_S * (0.95 - 0.4 * case.size))
        loss = 0.02 + 0.1 * case.size if case.who == "all" else 0.1 + 0.2 * case.size
        stalled_s, timeout_s = 0.0, 0.2
        while self._random.random() < loss and timeout_s < 2:
            stalled_s, timeout_s = stalled_s + timeout_s, 2 * timeout_s
        return stalled_s

    def _apply_slowly(self, node: SimulatedNode) -> None:
        applier, host, scheduler = node._replica._applier, node.host, self._cluster.scheduler
        apply = applier.apply

        def slowly(entry: bytes, index: int) -> None:
            apply(entry, index)
            if self.nodes:
                cost_s = EVENT_INTERVAL_S * (0.6 + 0.7 * self._case.size) * len(entry) / EVENT_BYTES
                host.block_engine(max(host._engine_busy_until - scheduler.now, 0) + cost_s)

        applier.apply = slowly

    def _cut(self, only: str = "") -> None:
        for link in permutations(self._cluster.nodes, 2):
            if self._affects(*link) and (not only or only in link):
                self._cluster.cut(*link)

    def _flap(self) -> None:
        if self.nodes:
            self._cut()
            down_s = self._case.ttl * (0.1 + 1.2 * self._case.size)
            self._cluster.scheduler.call_later(down_s, self._cluster.heal)
            self._cluster.scheduler.call_later(down_s + self._case.ttl * (0.1 + self._random.random()), self._flap)
