"""
`Core`: PySyncObj's consensus core under plain names.

A new release of PySyncObj concerns this file, `private_copy` and `messages`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from pydrm.engine.disk.entries import REGULAR
from pydrm.engine.disk.journal import Journal
from pydrm.engine.raft.messages import Message
from pydrm.engine.raft.private_copy import Peer, Timing, Wire, WireTransport, new_syncobj
from pydrm.system.clock import Clock, Random


class Core:
    """
    A PySyncObj that acts only when one of these methods is called. Peers are called by their names.

    Attributes:
        tick: Do everything that is due: stand for election, commit, apply, send.
        is_leader: Whether this node believes that it leads.
        new_election_timeout: Draw one, in seconds.
    """

    tick: Callable[[], None]
    is_leader: Callable[[], bool]
    new_election_timeout: Callable[[], float]

    def __init__(
        self,
        me: str,
        others: Iterable[str],
        journal: Journal,
        apply: Callable[[bytes, int], None],
        wire: Wire,
        timing: Timing,
        *,
        clock: Clock,
        dice: Random,
    ) -> None:
        """
        Args:
            me: This node's name.
            others: The names of the other voters.
            apply: Gets each committed entry and its index, in order, and must not raise.
            dice: PySyncObj uses it for election timeouts only.
        """
        self._journal = journal
        self._nodes: dict[str, Peer] = {}
        self._transport = WireTransport(wire)
        voters = [self._node(name) for name in others]
        self._syncobj = new_syncobj(me, voters, journal, apply, self._transport, timing, clock=clock, dice=dice)
        # Bound methods: these are called at each tick.
        self.tick = self._syncobj.doTick
        self.is_leader = self._syncobj._isLeader
        self.new_election_timeout = self._syncobj._SyncObj__generateRaftTimeout

    def _node(self, name: str) -> Peer:
        if name not in self._nodes:
            self._nodes[name] = Peer(name)
        return self._nodes[name]

    # --- the log -----------------------------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self._syncobj._SyncObj__raftCurrentTerm

    def enter_term(self, term: int) -> None:
        """Enter a later *term*, in which this node has not voted."""
        self._syncobj._SyncObj__setCurrentTerm(term, None)

    @property
    def leader(self) -> str | None:
        """The last leader that this node has heard of in this term."""
        leader = self._syncobj._getLeader()
        return leader.id if leader is not None else None

    @property
    def applied(self) -> int:
        """The index of the last entry that was applied. Set it to skip entries that are in the state already."""
        return self._syncobj._SyncObj__raftLastApplied

    @applied.setter
    def applied(self, index: int) -> None:
        self._syncobj._SyncObj__raftLastApplied = index

    @property
    def commit_index(self) -> int:
        """How far the log is committed. At its next tick the core applies everything up to there."""
        return self._syncobj._SyncObj__raftCommitIndex

    @commit_index.setter
    def commit_index(self, index: int) -> None:
        self._syncobj._SyncObj__raftCommitIndex = index

    @property
    def first_index_of_term(self) -> int:
        """The index of the empty entry with which this node began its newest term as leader."""
        return self._syncobj._SyncObj__noopIDx

    def submit(self, entry: bytes) -> None:
        """Have the leader append *entry*, from the next tick on. No callback is given: PySyncObj loses some (S7)."""
        self._syncobj._applyCommand(entry, None, REGULAR[0])

    def append(self, entry: bytes) -> None:
        """On the leader, append and send *entry* now. PySyncObj's queue can keep it for any number of ticks."""
        self._syncobj._checkCommandsToApply()  # entries that were submitted earlier normally go first
        self._journal.add(REGULAR + entry, self._journal.last_index + 1, self.term)
        self._syncobj._SyncObj__sendAppendEntries()

    def forward(self, entry: bytes) -> None:
        """On a follower, send *entry* to the leader now, bypassing the queue. It is dropped if there is no leader."""
        self._syncobj._checkCommandsToApply()
        if (leader := self._syncobj._getLeader()) is not None:
            self._transport.send(leader, {"type": "apply_command", "command": REGULAR + entry})

    # --- elections ---------------------------------------------------------------------------------------------------

    @property
    def heartbeat_due_at(self) -> float:
        """When a leader sends its next message, if there is nothing to send before."""
        return self._syncobj._SyncObj__newAppendEntriesTime

    @property
    def election_due_at(self) -> float:
        """When this node stands for election, unless a leader is heard before."""
        return self._syncobj._SyncObj__raftElectionDeadline

    @election_due_at.setter
    def election_due_at(self, at: float) -> None:
        self._syncobj._SyncObj__raftElectionDeadline = at

    def order_to_stand(self, peer: str) -> None:
        """As the leader, order *peer* to stand for election now; only if it is known to have the whole log."""
        self._syncobj.transferLeadership(self._node(peer))

    # --- peers -------------------------------------------------------------------------------------------------------

    def receive(self, peer: str, message: Message) -> None:
        """Process what *peer* sent."""
        self._transport._onMessageReceived(self._node(peer), message)

    def connected(self, peer: str, *, votes: bool) -> None:
        """Send to *peer* from now on. PySyncObj treats peers with a vote and without one differently."""
        if votes:
            self._transport._onNodeConnected(self._node(peer))
        else:
            self._transport._onReadonlyNodeConnected(self._node(peer))

    def disconnected(self, peer: str, *, votes: bool) -> None:
        """Send nothing to *peer* any more."""
        if votes:
            self._transport._onNodeDisconnected(self._node(peer))
        else:
            self._transport._onReadonlyNodeDisconnected(self._node(peer))

    def is_connected(self, peer: str) -> bool:
        return self._syncobj.isNodeConnected(self._node(peer))

    def add_voter(self, peer: str) -> None:
        """Count *peer* for majorities. It must be disconnected."""
        self._syncobj._SyncObj__doChangeCluster(("add", peer, self._node(peer)))

    def remove_voter(self, peer: str) -> None:
        """Count *peer* no more. It must be disconnected."""
        self._syncobj._SyncObj__doChangeCluster(("rem", peer, self._node(peer)))

    def match_index(self, peer: str) -> int:
        """Up to which entry *peer* is known to have this leader's log; 0 if nothing is known."""
        return self._syncobj._SyncObj__raftMatchIndex.get(self._node(peer), 0)

    def set_match_index(self, peer: str, index: int) -> None:
        self._syncobj._SyncObj__raftMatchIndex[self._node(peer)] = index

    def next_index(self, peer: str) -> int:
        """The entry that this leader sends to *peer* next; 0 if it is not known."""
        return self._syncobj._SyncObj__raftNextIndex.get(self._node(peer), 0)

    def set_next_index(self, peer: str, index: int) -> None:
        self._syncobj._SyncObj__raftNextIndex[self._node(peer)] = index

    def set_answered_at(self, peer: str, now: float) -> None:
        """Count *peer* for this leader's majority as of *now*."""
        self._syncobj._SyncObj__lastResponseTime[self._node(peer)] = now


class Peers:
    """
    `Peers`: which nodes vote and which are connected, as PySyncObj's core is to see it.

    The core treats peers with a vote and without one differently. A peer that gets or loses a vote changes sides, and
    stays connected.

    A peer that needs a snapshot is linked, but the core must not send to it before it has one.

    Attributes:
        voters: The names of the voters, sorted. This node's name is there if it has a vote.
    """

    def __init__(self, core: Core, voters: Iterable[str]) -> None:
        self.voters = sorted(voters)
        self._core = core
        self._awaiting_snapshot: set[str] = set()
        self._connected: set[str] = set()

    @property
    def any_connected(self) -> bool:
        """Whether any peer is connected, with a vote or without."""
        return bool(self._connected)

    def set_voters(self, voters: Sequence[str]) -> None:
        """Count the votes of these nodes from now on, and of no others. The links stay."""
        before, after = set(self.voters), set(voters)
        for gone in sorted(before - after):
            connected = self.is_connected(gone)
            self._core.disconnected(gone, votes=True)
            self._core.remove_voter(gone)
            if connected:
                # It goes on following the log, and so learns that it has lost its vote.
                self._core.connected(gone, votes=False)
        for new in sorted(after - before):
            connected = self.is_connected(new)
            self._core.disconnected(new, votes=False)
            self._core.add_voter(new)
            if connected:
                self._core.connected(new, votes=True)
        self.voters = sorted(after)

    # --- connections -------------------------------------------------------------------------------------------------

    def is_connected(self, peer: str) -> bool:
        """Whether the core sends to *peer*."""
        return self._core.is_connected(peer)

    def connected(self, peer: str) -> None:
        """Let the core send to *peer* from now on."""
        self._awaiting_snapshot.discard(peer)
        self._connected.add(peer)
        self._core.connected(peer, votes=peer in self.voters)

    def disconnected(self, peer: str) -> None:
        """Let the core send nothing to *peer* any more."""
        self._awaiting_snapshot.discard(peer)
        self._connected.discard(peer)
        self._core.disconnected(peer, votes=peer in self.voters)

    def await_snapshot(self, peer: str) -> None:
        """Let the core send nothing to *peer* until it is `connected` again."""
        self.disconnected(peer)
        self._awaiting_snapshot.add(peer)

    def reconnect_all(self) -> None:
        """Connect all peers again that await a snapshot."""
        for peer in sorted(self._awaiting_snapshot):
            self.connected(peer)
