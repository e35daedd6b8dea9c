"""Random changes and faults for a cluster of identical replicas; see `RandomFaults`."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from random import Random

from pydrm.testing.simulation.replicas import SimulatedReplicas

__all__ = ["ReplicaFaults"]

_RESTORE_S = 4.0


class ReplicaFaults:
    """Each public method is a fault that a profile can name."""

    def __init__(self, cluster: SimulatedReplicas, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._spared_until = 0.0
        cluster.dns_ttl_s = random.choice([0.0, 5.0, 30.0])
        cluster.restart_after_s = random.choice([0.5, 4.0] if cluster.directories else [None, 0.5, 4.0])
        # Handlers that refuse to close keep old pods running for `drain_timeout`, which makes a run much slower.
        cluster.third_party.moody = random.random() < 0.2
        cluster.third_party.quiet = random.random() < 0.7  # busy handlers do so too

    def rollout(self) -> None:
        if self._cluster.cluster_ids:
            surge = self._random.choice([1, self._cluster.replicas or 1])
            self._cluster.roll_out(surge=surge, all_at_once=surge > 1 and self._random.random() < 0.5)

    def scale(self) -> None:
        if self._cluster.cluster_ids:
            self._cluster.replicas = self._random.choice([1, 2, 3, 3, 3, 3, 4, 4, 5])

    def stale_dns(self) -> None:
        self._cluster.dns_ttl_s = self._random.choice([0.0, 5.0, 30.0])

    def crash(self) -> None:
        """Destroy one pod, or sometimes two, with their directories."""
        for name in self._pods(1 if self._random.random() < 0.9 else 2):
            self._random.choice([self._cluster.kill, self._cluster.power_cut])(name)
            self._cluster.delete(name)

    def kill_process(self) -> None:
        """Kill the process of one pod, which sometimes loses its directory. With directories, sometimes kill all."""
        cluster, random = self._cluster, self._random
        for name in self._pods(len(cluster.nodes) if cluster.directories and random.random() < 0.3 else 1):
            random.choice([cluster.kill, cluster.power_cut])(name)
            cluster.restart(name, after_s=4 * random.random() ** 2, keeps_directory=random.random() < 0.9)

    def lose_machine(self) -> None:
        cluster = self._cluster
        for machine in [cluster.nodes[name].host.machine for name in self._pods(1)]:
            for name in [name for name, node in cluster.nodes.items() if node.host.machine == machine]:
                cluster.power_cut(name)
                cluster.delete(name)

    def long_outage(self) -> None:
        """Switch off all voters but one. Their directories usually return after the operator has recovered."""
        cluster = self._cluster
        for name in [name for name in self._pods(len(cluster.nodes)) if name in cluster.voting()][1:]:
            cluster.switch_off(name, self._random.uniform(8.0, 20.0))

    def stop_process(self) -> None:
        """Stop one process gracefully, or all of them, as for a cold backup. They restart on their directories."""
        for name in self._pods(self._random.choice([1, len(self._cluster.nodes)])):
            self._cluster.interrupt(name)

    def restore_directory(self) -> None:
        """Stop or kill a process and roll its directory back, preferably to a time when it was the only voter."""
        cluster = self._cluster
        if names := [name for name in self._pods(len(cluster.nodes)) if cluster.backups(name)]:
            name = min(names, key=lambda name: not any(was_alone for was_alone, _ in cluster._pods[name].backups))
            self._random.choice([cluster.interrupt, cluster.interrupt, cluster.kill])(name)
            self._restore_when_down(name, self._random.choice(cluster.backups(name)), cluster.nodes[name].manager)

    def block_loops(self) -> None:
        """Block the event loop of one app, or of all. A process with an unguarded handler may exit with code 70."""
        seconds = 12 * self._random.random()
        for name in self._pods(1 if self._random.random() < 0.7 else len(self._cluster.nodes)):
            self._cluster.block_app(name, seconds)

    def poison(self) -> None:
        """Make one resource crash its holders for a while."""
        cluster, held = self._cluster, sorted(self._cluster.third_party.held())
        if held and self._pods(1) and not cluster.crashing:
            id = self._random.choice(held)
            cluster.crashing[id] = 0
            cluster.scheduler.call_later(15 * self._random.random(), cluster.crashing.clear)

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

    def _restore_when_down(self, name: str, backup: Mapping[Path, bytes], process: object) -> None:
        """Only the other replicas can reveal an old copy. So they must be healthy, and no fault follows at once."""
        cluster = self._cluster
        if name not in cluster.nodes or cluster.nodes[name].manager is not process or not cluster.backups(name):
            return
        if cluster.nodes[name].host.alive:
            cluster.scheduler.call_later(0.1, partial(self._restore_when_down, name, backup, process))
            return
        others = cluster.nodes.keys() - {name}
        is_healthy = not cluster._is_disturbed(without=name) and not any(map(cluster.unready, others))
        if is_healthy and len(others & {*cluster.voting()}) >= 2:
            cluster.restore(name, backup)
            cluster.restart(name, after_s=self._random.random())
            cluster._caches.clear()
            self._spared_until = cluster.scheduler.now + _RESTORE_S

    def _pods(self, count: int) -> list[str]:
        """Choose up to *count* running pods; none while the operator is at work."""
        cluster = self._cluster
        if cluster.scheduler.now < max(cluster.repairs_until, self._spared_until) or not cluster.cluster_ids:
            return []
        running = cluster.running()
        # Faults that overlap soon destroy a majority, which proves nothing about healing. So most wait their turn.
        is_whole = len(running) >= max(cluster.replicas or 0, 3) and not any(map(cluster.unready, cluster.nodes))
        if not is_whole and self._random.random() < 0.85:
            return []
        return self._random.sample(running, min(count, len(running)))
