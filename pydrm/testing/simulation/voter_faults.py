"""
Grow and shrink the set of voters amid restarts, partitions, wiped disks, snapshots and slow replay.

Some faults matter only within milliseconds of a voter change, so they advance time themselves to hit that moment. At
most one voter is without its disk at a time, and only if there are three or more voters: otherwise quorum would be
lost by design.
"""

from collections.abc import Callable
from random import Random

from pydrm.core.state.records.resource import Resource
from pydrm.testing.simulation.cluster import SimulatedCluster

_ELECTION_S = 6.0  # enough to reconnect all links and elect a leader several times over


class VoterFaults:
    def __init__(self, cluster: SimulatedCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._grows = False
        self._voters_min = random.choice([1, 3, 3, 3])
        # Without snapshots, a restart replays every former list of voters.
        self._has_snapshots = random.random() < 0.5
        for node in cluster.nodes.values() if not self._has_snapshots else ():
            node.host.disk.log_bytes = 8 * 1024 * 1024

    def resize(self) -> None:
        """Replace a voter that lost its disk, or else add or remove one, growing to all nodes and shrinking again."""
        voters, spares = self._voters(), self._spares()
        if not self._is_idle():
            return
        self._grows = bool(spares) and (self._grows or len(voters) <= self._voters_min)
        if emptied := [name for name in voters if self._cluster.nodes[name].is_out]:
            self._change("replace", emptied[0])
        elif self._grows:
            self._change("add", self._random.choice(spares))
        else:
            self._change("remove", self._random.choice(voters))

    def empty_disk(self) -> None:
        """Wipe the disk of a random node."""
        if self._may_empty_a_disk():
            self._cluster.wipe(self._random.choice(sorted(self._cluster.nodes)))

    def replay_apart(self) -> None:
        """Partition two nodes from the rest and restart them, usually starved of CPU so that they replay slowly."""
        cluster, random = self._cluster, self._random
        two = random.sample(sorted(cluster.nodes), 2)
        cluster.partition(two, [name for name in cluster.nodes if name not in two])
        for name in two * random.randint(1, 2):
            cluster.kill(name)
            cluster.start(name)
            if random.random() < 0.7:
                cluster.starve(name, 2.0, 0.001 + 0.007 * random.random())
            cluster.run(1.5 * random.random())
        cluster.heal()

    def lose_leader_in_removal(self) -> None:
        """Cut the leader's power when only some nodes know that a removal is committed, and expect a new leader."""
        cluster, random = self._cluster, self._random
        leader = self._stable_leader() if len(self._voters()) > 3 else None
        if leader is None:
            return
        others = [name for name in self._voters() if name != leader]
        goes = random.choice(others)
        unaware = [name for name in others if name != goes and random.random() < 0.9]
        for name in others:
            cluster.slow(name, leader, 0.03)
        cluster.change_voters("remove", goes, via=leader)
        cluster.run(0.02)  # the acknowledgements are in flight
        for name in unaware:
            cluster.cut(leader, name)
        cluster.run(0.1)
        rest = [name for name in cluster.nodes if name != leader]
        cluster.partition(rest)
        cluster.power_cut(leader)
        cluster.run(1.5)
        if not self._until(lambda: self._leader() is not None, _ELECTION_S):
            cluster._judge.object(f"{', '.join(rest)} elected no leader after {leader} died while removing {goes}")
        cluster.heal()

    def empty_new_voter(self) -> None:
        """
        While one voter is down, swap another voter for a spare node and wipe the spare's disk.

        The returning voter connects to the spare first. The two are isolated as soon as it learns of the change.
        """
        cluster, random = self._cluster, self._random
        leader = self._stable_leader() if self._may_empty_a_disk() else None
        if leader is None:
            return
        away, goes, *surplus = random.sample(
            [name for name in self._voters() if name != leader], len(self._voters()) - 1
        )
        for name in surplus:
            self._change_and_wait("remove", name, via=leader)
        if not self._spares():
            return
        new = random.choice(self._spares())
        cluster.run(0.2)
        cluster.kill(away)
        self._change_and_wait("add", new, via=leader)
        self._change_and_wait("remove", goes, via=leader)
        if self._voters() != sorted((leader, away, new)) or not self._is_idle():
            return
        for version in range(25 if self._has_snapshots else 0):
            padded = Resource("padded", kind="held", version=version, padding="x" * 2000)
            cluster.add(padded, via=leader, may_be_rejected=True)
            cluster.run(0.05)
        cluster.wipe(new)
        cluster.partition([away, new], [name for name in cluster.nodes if name != away])
        cluster.start(new)
        cluster.start(away)
        cluster.run(1.5)
        cluster.heal()
        self._until(lambda: new in self._voters_known_to(away), 5.0, step_s=0.0002)
        cluster.partition([away, new])
        cluster.run(2.0)
        cluster.heal()

    def _change(self, change: str, name: str) -> None:
        nodes = self._cluster.nodes
        usable = [via for via, node in nodes.items() if via != name and node.state is not None and not node.is_out]
        if usable:
            self._cluster.change_voters(change, name, via=self._random.choice(usable))

    def _change_and_wait(self, change: str, name: str, *, via: str) -> None:
        self._cluster.change_voters(change, name, via=via)
        self._cluster.run(0.05)
        self._until(self._is_idle, 12.0)

    def _is_idle(self) -> bool:
        """Return whether the cluster is formed and no voter change is in progress."""
        return bool(self._voters()) and not any(node._voter_changes for node in self._cluster.nodes.values())

    def _may_empty_a_disk(self) -> bool:
        nodes = self._cluster.nodes.values()
        # The voter list is read from running nodes, so it is reliable only while there is a leader.
        return self._voters_min >= 3 and self._leader() is not None and not any(node.is_out for node in nodes)

    def _stable_leader(self) -> str | None:
        """Clear all faults and return the leader, or None if there is none or the voters are not intact and stable."""
        cluster, voters = self._cluster, self._voters()
        if not self._is_idle() or any(cluster.nodes[name].is_out for name in voters):
            return None
        cluster.heal()
        for name in cluster.nodes:
            cluster.start(name)
        cluster.run(2.5)
        is_steady = all(self._voters_known_to(name) == voters for name in cluster.nodes)
        return self._leader() if is_steady else None

    def _leader(self) -> str | None:
        statuses = [node._replica.status for node in self._cluster.nodes.values() if node._replica is not None]
        return next((status.leader for status in statuses if status.has_majority), None)

    def _voters(self) -> list[str]:
        return self._cluster._voting()

    def _spares(self) -> list[str]:
        return [name for name in self._cluster._peers if name not in self._voters()]

    def _voters_known_to(self, name: str) -> list[str]:
        state = self._cluster.nodes[name].state
        return [voter.name for voter in state.settings.voters] if state is not None and state.settings else []

    def _until(self, condition: Callable[[], bool], seconds: float, *, step_s: float = 0.05) -> bool:
        scheduler = self._cluster.scheduler
        end = scheduler.now + seconds
        while not condition() and scheduler.now < end:
            scheduler.run_until(scheduler.now + step_s)
        return condition()
