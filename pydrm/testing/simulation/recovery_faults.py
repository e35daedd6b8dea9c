"""
Run `pydrm recover` on named voters, and let the old voters boot with their disks.

Each fault plays an operator's whole procedure, and advances time itself: old voters that can't reach the recovered
cluster form a second one by design, so no other fault may come between the steps. In addition to the usual invariants:

    - An old voter that boots beside the recovered cluster exits, also after a second recovery from another node.
    - A voter that has had quorum keeps running.
    - A mistaken recovery can be undone, and loses nothing then.
"""

from collections.abc import Collection
from pathlib import Path

from pydrm.engine.disk.data_directory import REPLACED
from pydrm.engine.disk.recovery import Recovered, recover
from pydrm.testing.simulation.voter_faults import VoterFaults

_START_S = 0.3  # until a node accepts connections
_EXIT_S = 5.0


class RecoveryFaults(VoterFaults):
    def recover(self) -> None:
        """Lose the quorum and recover a voter, once or twice. Then boot the old voters, and make them join."""
        cluster, random = self._cluster, self._random
        if not self._is_whole():
            return
        first = survivor = random.choice(self._voters())
        self._recover_from(survivor)
        if self._spares() and random.random() < 0.5:
            survivor = random.choice(self._spares())
            self._join([survivor], via=first)
            self._recover_from(survivor)
        old = [name for name in cluster._peers if name != survivor]
        # The first survivor may stay down, so that the old voters can only learn of the recoveries from the second.
        self._boot_old_voters([name for name in old if name != first or random.random() < 0.5])
        self._join([name for name in cluster.nodes if name != survivor], via=survivor)

    def recover_by_mistake(self) -> None:
        """Recover a voter while the others have quorum, and undo that before its wait for the old leases ends."""
        cluster, random = self._cluster, self._random
        if len(cluster._peers) < 3 or not self._is_whole():
            return
        mistaken, restarted, *others = random.sample(self._voters(), len(self._voters()))
        cluster.kill(mistaken)
        self._run_recover(mistaken)
        cluster.start(mistaken)
        cluster.run(_START_S)
        if random.random() < 0.5:
            # It usually exits. Of three voters, that leaves the last one without quorum.
            cluster.kill(restarted)
            cluster.start(restarted)
        cluster.run(0.7 * cluster._lease_ttl)
        for name in others:
            if not cluster.nodes[name].host.alive:
                cluster._judge.object(f"{name} has exited after the recovery of {mistaken}, although it had quorum")
        cluster.wipe(mistaken)
        cluster.nodes[restarted].host.disk.remove(Path("/data") / REPLACED)
        for name in cluster.nodes:
            cluster.start(name)
        cluster.run(2.0)
        self._change_and_wait("replace", mistaken, via=others[0])

    def _is_whole(self) -> bool:
        """Clear all faults, and return whether every peer has its vote and follows a leader."""
        return not self._spares() and self._stable_leader() is not None

    def _recover_from(self, survivor: str) -> None:
        """Cut the power of all nodes, and start *survivor* as a new cluster. It may lack the latest changes."""
        cluster, random = self._cluster, self._random
        applied = cluster.nodes[survivor].applied
        cluster.partition([name for name in cluster.nodes if name != survivor])
        cluster.run(random.choice([0.1, 2 * cluster._lease_ttl]))
        for name in cluster.nodes:
            cluster.power_cut(name)
        cluster.heal()
        done = self._run_recover(survivor)
        cluster._judge.replaced(done.former_id, done.cluster_id, applied)
        # Positions that only the lost voters had are lost with them.
        for id in cluster.acknowledged.keys() | cluster.uncertain:
            cluster.third_party.may_begin_anew(id)
        cluster.start(survivor)
        cluster.run(_START_S + cluster._lease_ttl * random.random())

    def _run_recover(self, name: str) -> Recovered:
        self._cluster._record(f"pydrm recover on {name}")
        host = self._cluster.nodes[name].host
        return recover(Path("/data"), host.disk, host.new_id, wall_s=host.clock.wall())

    def _boot_old_voters(self, names: Collection[str]) -> None:
        cluster = self._cluster
        for name in names:
            cluster.start(name)
        if not self._until(lambda: not any(cluster.nodes[name].host.alive for name in names), _EXIT_S):
            cluster._judge.object("an old voter keeps running beside the recovered cluster")

    def _join(self, names: Collection[str], *, via: str) -> None:
        """Start the nodes with empty disks, and give the peers among them a vote."""
        cluster = self._cluster
        for name in names:
            cluster.wipe(name)
            # The votes that it has forgotten were those of another cluster.
            cluster.nodes[name].is_out = False
            cluster.start(name)
        cluster.run(1.0)
        for name in names:
            if name in cluster._peers:
                self._change_and_wait("add", name, via=via)
