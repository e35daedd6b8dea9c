"""
Random faults for a history. They overlap, and mostly hit the leader.

The simulator's own schedules aren't used, because they depend on its judges.
"""

from collections.abc import Sequence
from random import Random

from pydrm import DiskFailed
from pydrm.testing.simulation import SimulatedCluster

_NETWORK = ("isolate", "bridge", "deafen", "mute", "cut", "reset", "slow")
_PROCESSES = ("kill", "kill_writing", "power_cut", "stop", "pause", "block_app", "block_engine")
_DISKS = ("stall_disk", "break_disk", "wipe")
FAULTS = (*_NETWORK, *_PROCESSES, *_DISKS, "blackout", "blackout_while_syncing", "change_voter")

_REPAIR_ROUNDS = 45
_REPAIR_ROUND_S = 2.0


class Faults:
    """
    Attributes:
        injected: The name of each fault so far.
        failures: The errors that ended a node, other than those that the faults explain.
    """

    def __init__(self, cluster: SimulatedCluster, random: Random, names: Sequence[str]) -> None:
        self.injected: list[str] = []
        self.failures: list[str] = []
        self._cluster, self._random, self._names = cluster, random, names
        self._voters = list(cluster._peers)
        self._wiped: str | None = None

    def inject(self) -> None:
        """Inject one fault and let time pass. Usually, but not always, clear all faults afterwards."""
        random = self._random
        name, seconds = random.choice(self._names), random.choice((0.1, 0.5, 1.2, 2.5, 5))
        self.injected.append(name)
        self._apply(name, self._victim(), seconds)
        self.wait(seconds * random.uniform(0.2, 1))
        if random.random() < 0.65:
            self._clear()
            self.wait(random.choice((0.1, 1, 2.5)))

    def repair(self) -> bool:
        """Clear all faults, and return whether all nodes then run and all voters vote within a minute and a half."""
        cluster = self._cluster
        for number in range(_REPAIR_ROUNDS):
            self._clear()
            self.wait(_REPAIR_ROUND_S)
            voting = [name for name in self._voters if cluster.nodes[name].votes]
            are_running = all(node.host.alive and not node.is_stopping for node in cluster.nodes.values())
            if are_running and voting == self._voters == sorted(cluster._voting()):
                return True
            without_vote = [name for name in self._voters if name not in voting]
            if without_vote and voting and number % 3 == 0:
                cluster.change_voters("replace", without_vote[0], via=self._random.choice(voting))
        return False

    def wait(self, seconds: float) -> None:
        """Advance time. `SimulatedCluster.run` would also run the judges."""
        scheduler = self._cluster.scheduler
        scheduler.run_until(scheduler.now + seconds)

    def _victim(self) -> str:
        nodes = self._cluster.nodes
        replicas = {name: node._replica for name, node in nodes.items()}
        leaders = [name for name, replica in replicas.items() if replica and replica.raft and replica.raft.is_leader]
        return self._random.choice(leaders if leaders and self._random.random() < 0.55 else list(nodes))

    def _apply(self, fault: str, victim: str, seconds: float) -> None:
        cluster, random = self._cluster, self._random
        others = [name for name in cluster.nodes if name != victim]
        peer = random.choice(others)
        match fault:
            case "isolate":
                cluster.partition(others, [victim])
            case "bridge":
                cluster.partition([victim, peer], others)
            case "deafen":
                for name in others:
                    cluster.cut(name, victim)
            case "mute":
                for name in others:
                    cluster.cut(victim, name)
            case "cut" | "reset":
                getattr(cluster, fault)(victim, peer)
            case "slow":
                cluster.slow(victim, peer, random.choice((0.03, 0.2, 0.7)))
                cluster.slow(peer, victim, random.choice((0.03, 0.2, 0.7)))
            case "block_app" | "block_engine" | "stall_disk":
                getattr(cluster, fault)(victim, seconds)
            case "blackout":
                self._blackout(restarted=others)
            case "blackout_while_syncing":
                for name in random.sample(list(cluster.nodes), random.randint(1, len(cluster.nodes))):
                    cluster.stall_disk(name, 1)
                self.wait(random.uniform(0, 0.4))
                self._blackout(restarted=others)
            case "change_voter":
                # Beside a voter that has lost its disk, a removal could cost the quorum by design.
                is_intact = self._wiped is None or cluster.nodes[self._wiped].votes
                if is_intact and victim in self._voters and len(self._voters) > 1:
                    cluster.change_voters(random.choice(("remove", "add", "add")), victim, via=peer)
            case "wipe":
                if self._wiped is None and victim in self._voters and len(self._voters) > 2 and self.repair():
                    self._wiped = victim
                    cluster.wipe(victim)
                    self._start(victim)
            case _:
                getattr(cluster, fault)(victim)

    def _blackout(self, restarted: list[str]) -> None:
        for name in self._cluster.nodes:
            self._cluster.power_cut(name)
        for name in restarted:
            self._start(name)

    def _clear(self) -> None:
        self._cluster.heal()
        for name, node in self._cluster.nodes.items():
            node.host.resume()
            if not node.host.alive:
                self._start(name)

    def _start(self, name: str) -> None:
        failure = self._cluster.nodes[name].failure
        was_stopped_while_starting = "stopped before it had joined" in str(failure)
        if failure is not None and not isinstance(failure, DiskFailed) and not was_stopped_while_starting:
            self.failures.append(f"{name} failed: {failure!r}")
        self._cluster.mend_disk(name)
        self._cluster.start(name)
