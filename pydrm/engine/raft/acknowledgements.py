"""
Tracks how much of the log each follower has on disk, and how much of that the leader may count.

A leader sends an entry while it is still writing it (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section
10.2.1). PySyncObj's core counts the leader's own log towards each quorum, whether or not it is on disk. So
acknowledgements reach the core only up to the last entry that is on the leader's disk, or that a quorum has without the
leader.
"""

from pydrm.engine.disk.journal import Journal
from pydrm.engine.raft.syncobj import Core, Peers


class Acknowledgements:
    """The followers' acknowledgements in the current term."""

    def __init__(self, name: str, core: Core, peers: Peers, journal: Journal) -> None:
        """*name* is this node's name."""
        self._name = name
        self._core = core
        self._peers = peers
        self._journal = journal
        self._term = 0
        self._upto: dict[str, int] = {}

    def of(self, peer: str) -> int:
        """Return the last entry that *peer* is known to have on disk; 0 if unknown."""
        return self._upto.get(peer, 0) if self._term == self._core.term else 0

    def record(self, peer: str, index: int) -> None:
        """Record that *peer* has this leader's log on disk up to *index*."""
        if self._term != self._core.term:
            self._term = self._core.term
            self._upto.clear()
        self._upto[peer] = max(index, self.of(peer))

    def forget(self, peer: str) -> None:
        """Forget *peer* after a disconnect, since it may return with a different disk."""
        self._upto.pop(peer, None)

    @property
    def countable(self) -> int:
        """The last entry for which the core may count acknowledgements."""
        voters = self._peers.voters
        others = sorted((self.of(voter) for voter in voters if voter != self._name), reverse=True)
        majority = len(voters) // 2 + 1
        without_leader = others[majority - 1] if len(others) >= majority else 0
        return max(self._journal.on_disk, without_leader)

    @property
    def quorum_index(self) -> int:
        """The last entry that a quorum of the voters has on disk."""
        disks = sorted(self._journal.on_disk if voter == self._name else self.of(voter) for voter in self._peers.voters)
        return disks[(len(disks) - 1) // 2]

    def count(self) -> None:
        """On the leader, pass the countable acknowledgements to the core. Call it before each tick."""
        countable = self.countable
        for peer in self._upto:
            index = min(self.of(peer), countable)
            if index > self._core.match_index(peer):
                self._core.set_match_index(peer, index)
