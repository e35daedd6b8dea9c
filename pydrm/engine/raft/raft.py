"""
`Raft`: one member of the consensus group. It elects leaders, and replicates and commits the log.

The algorithm is PySyncObj's core (`syncobj`). `Raft` ticks when it is called, puts its messages into an outbox, passes
every message through the guards, keeps the log in our journal, and applies entries as bytes through one function.

    Voters.     A changed list of voters counts once it is applied: see `voter_changes`. The caller passes the new list
                to `set_voters` after the tick that applied it.
    Elections.  The core never starts one by its own timer. `Elections.stand` is the only way, and `_may_stand` guards
                each call of it.
    Lagging.    A peer that needs an entry from before the log's beginning is disconnected for the core until it has a
                snapshot: see `lagging` and `caught_up`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from pydrm.core.codec import changes_voters
from pydrm.engine.disk.entries import FIRST_INDEX
from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import (
    Append,
    Forward,
    Frame,
    NextIndex,
    PreVote,
    PreVoteAnswer,
    RequestVote,
    TimeoutNow,
    Vote,
)
from pydrm.engine.raft import guards
from pydrm.engine.raft.acknowledgements import Acknowledgements
from pydrm.engine.raft.elections import Elections, StaggeredTimeouts
from pydrm.engine.raft.messages import Message, from_core, heartbeat, to_core, wants_snapshot
from pydrm.engine.raft.private_copy import Timing
from pydrm.engine.raft.syncobj import Core, Peers
from pydrm.engine.raft.voter_changes import VoterChanges
from pydrm.system.clock import Clock, Random

# A heartbeat lost or late by one scheduling hiccup must not depose a leader: several fit into the shortest timeout.
HEARTBEAT_S = 0.09
_ELECTION_TIMEOUT_MIN_S = 0.3
ELECTION_TIMEOUT_MAX_S = 0.6
_LOYALTY_S = 0.8 * _ELECTION_TIMEOUT_MIN_S  # less, because voters do not hear the last heartbeat at the same time
QUORUM_TIMEOUT_S = 1.0
_ANSWER_AGAIN_S = QUORUM_TIMEOUT_S / 5
_MESSAGE_BYTES_MAX = 1024 * 1024
ENTRY_BYTES_MAX = 512 * 1024
_APPLY_BYTES_PER_TICK = 64 * 1024

_TIMING = Timing(HEARTBEAT_S, _ELECTION_TIMEOUT_MIN_S, ELECTION_TIMEOUT_MAX_S, QUORUM_TIMEOUT_S, _MESSAGE_BYTES_MAX)


class Raft:
    """
    Not thread-safe; belongs to the engine's loop.

    Attributes:
        outbox: The messages to send once the journal is on disk.
        lagging: The peers that need entries which are no longer in the log. Filled while this node leads.
    """

    def __init__(
        self,
        name: str,
        voters: Iterable[str],
        journal: Journal,
        apply: Callable[[bytes, int], None],
        *,
        applied: int,
        clock: Clock,
        random: Random,
    ) -> None:
        """
        Take part as a voter if *name* is among *voters*, else only follow the log.

        Args:
            apply: Gets each committed entry after *applied* and its index, in order, and must not raise.
        """
        self.outbox: list[tuple[str, Frame]] = []
        self.lagging: list[str] = []
        self._name = name
        self._journal = journal
        self._clock = clock
        self._proved: int | None = None
        self._answered: tuple[str, NextIndex] | None = None
        self._answer_again_at = 0.0
        self._order_to_stand: tuple[str, TimeoutNow] | None = None  # the leader's, until this node may stand
        self._impostors: Collection[str] = ()
        voters = sorted(voters)
        timeouts = StaggeredTimeouts(name, voters, random)
        others = [voter for voter in voters if voter != name]
        self._core = Core(name, others, journal, apply, self, _TIMING, clock=clock, dice=timeouts)
        self._peers = Peers(self._core, voters)
        self._acknowledgements = Acknowledgements(name, self._core, self._peers, journal)
        self._elections = Elections(
            name,
            self._core,
            self._peers,
            self._acknowledgements,
            journal,
            timeouts,
            loyalty_s=_LOYALTY_S,
            patience_s=_ELECTION_TIMEOUT_MIN_S,
            clock=clock,
        )
        self._changes = VoterChanges(name, self._core, self._peers, self._acknowledgements, journal, self._elections)
        applied = max(applied, FIRST_INDEX)  # the first entry is empty
        self._core.applied = applied
        # The journal has to know it as well: a snapshot may be taken before any leader is heard.
        journal.setRaftCommitIndex(self._changes.proved_index())
        self._committed = max(applied, journal.getRaftCommitIndex())

    # --- how it stands -----------------------------------------------------------------------------------------------

    @property
    def votes(self) -> bool:
        """Whether this node has a vote."""
        return self._name in self._peers.voters

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it leads. Another leader may have been elected meanwhile."""
        return self._core.is_leader()

    @property
    def leader(self) -> str | None:
        """The last leader that this node has heard of in this term."""
        return self._core.leader

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def commit_index(self) -> int:
        return max(self._committed, self._core.commit_index)

    @property
    def applied(self) -> int:
        return self._core.applied

    @property
    def backlog(self) -> int:
        """How many entries are in the log and not applied yet."""
        return self._journal[-1][1] - self.applied

    @property
    def may_commit(self) -> bool:
        """Whether this node leads, and a majority has entries on disk that are not committed yet."""
        return self.is_leader and self._acknowledgements.with_majority > self.commit_index

    @property
    def next_at(self) -> float:
        """When this node must tick even if nothing happens: to send a heartbeat, or to stand for election."""
        if self.is_leader:
            return self._core.heartbeat_due_at if self._peers.any_connected else math.inf
        if not self.votes:
            return math.inf
        return self._elections.next_at if self._order_to_stand is None else -math.inf

    @property
    def voters_are_outdated(self) -> bool:
        """Whether the log has a committed change of the voters that is not applied yet."""
        return self.applied < self.commit_index and self._changes.any_up_to(self.commit_index)

    # --- ticking and submitting --------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Do everything that is due. Messages go into `outbox`, and changes of the log into the journal."""
        if not self.is_leader:
            self._peers.reconnect_all()  # if this node leads again, it starts afresh with each peer
        else:
            self._acknowledgements.count()
        self._limit_commit()
        # Before anything is applied, because a change of the voters reaches `set_voters` only after this tick.
        if self._may_stand and (self._take_order() or self._elections.wins_alone):
            self._elections.stand()
            return
        if self._may_stand:
            self.outbox += self._elections.pre_votes_due(self.commit_index)
        self._elections.tick_without_standing()

    def _limit_commit(self) -> None:
        """
        Set the core's commit index back, so that it applies about `_APPLY_BYTES_PER_TICK` in this tick.

        A long backlog would otherwise stop the loop for as long as applying it takes.
        """
        self._committed = self.commit_index
        upto = self.applied
        if upto == self._committed:
            self._core.commit_index = upto
            return
        most = self._journal.bytes_after(upto) - _APPLY_BYTES_PER_TICK
        while upto < self._committed and self._journal.bytes_after(upto) > most:
            upto += 1
        self._core.commit_index = upto

    def submit(self, entry: bytes) -> None:
        """Have the leader append *entry*. It may be lost on the way, and no error tells."""
        assert len(entry) <= ENTRY_BYTES_MAX
        if not changes_voters(entry):
            self._core.submit(entry)
        elif self.is_leader:
            self._changes.submit(entry)
        else:
            # Not queued: after a stall this node may lead, and the core would append the change unchecked.
            self._core.forward(entry)

    # --- who votes ---------------------------------------------------------------------------------------------------

    def set_voters(self, voters: Sequence[str]) -> None:
        """
        Count these voters from now on.

        Not for a change of this node's own vote, which needs a new `Raft`.
        """
        assert (self._name in voters) == self.votes
        self._peers.set_voters(voters)
        self._elections.voters_changed()

    def set_impostors(self, peers: Collection[str]) -> None:
        """Count no vote or acknowledgement of *peers*: each has the name of a voter, but another data directory."""
        self._impostors = peers
        for peer in peers:
            self._acknowledgements.forget(peer)

    def _counts(self, peer: str) -> bool:
        return peer in self._peers.voters and peer not in self._impostors

    def connected(self, peer: str) -> None:
        """Send to *peer* from now on."""
        self._peers.connected(peer)

    def disconnected(self, peer: str) -> None:
        """Send nothing to *peer* any more."""
        self._peers.disconnected(peer)
        self._acknowledgements.forget(peer)
        self._answered = None  # the answer may be lost

    # --- peers that lag ----------------------------------------------------------------------------------------------

    def note_answer(self, peer: str) -> None:
        """Count the *lagging* voter *peer* for this leader's majority: it has answered in this term."""
        if self.is_leader and self._counts(peer):
            self._core.set_answered_at(peer, self._clock.now())

    def note_leader(self, peer: str, term: int) -> bool:
        """
        Process a sign of life of the leader of *term* that PySyncObj does not know, such as a piece of a snapshot.

        Returns whether *peer* leads, as far as this node knows: False if *term* is over.
        """
        if term < self.term:
            return False
        self._elections.note_leader()
        # S2: with commit index 0, so that the core commits nothing because of it.
        self._core.receive(peer, heartbeat(term))
        return True

    def holds(self, index: int, term: int) -> bool:
        """S6: whether the log has the entry with this *index* and *term*, or this node has applied that index."""
        if index <= self.applied:
            return True
        first, last = self._journal.base[0], self._journal[-1][1]
        return first <= index <= last and self._journal[index - first][2] == term

    def caught_up(self, peer: str, index: int) -> None:
        """
        On the leader, send to *peer* again, from the entry after *index* on.

        If the log does not have that entry any more, *peer* appears in `lagging` again.
        """
        if not self.is_leader:
            return
        self._peers.connected(peer)
        self._core.set_next_index(peer, index + 1)

    # --- elections ---------------------------------------------------------------------------------------------------

    @property
    def handing_over(self) -> bool:
        """Whether this leader ordered another node to stand a moment ago. Submit nothing meanwhile; see `Elections`."""
        return self._elections.handing_over

    def transfer_leadership(self, candidates: Iterable[str], *, waits: bool = False) -> None:
        """See `Elections.hand_over`."""
        self._elections.hand_over(candidates, waits=waits)

    def _take_order(self) -> bool:
        """Return whether the current leader has ordered this node to stand for election, and forget the order."""
        order, self._order_to_stand = self._order_to_stand, None
        return order is not None and order == (self.leader, TimeoutNow(self.term))

    def _note_commit(self, index: int, term: int) -> None:
        """
        Learn from a pre-vote that the entry with *index* and *term* is committed; see rule 5 in `voter_changes`.

        Only if that commits a change of the voters. Applying other entries would just delay the election.
        """
        is_news = not self.is_leader and index > self.commit_index and self.holds(index, term)
        if is_news and self._changes.any_up_to(index):
            self._journal.setRaftCommitIndex(index)
            self._committed = index

    @property
    def _may_stand(self) -> bool:
        """Whether everything committed is applied. Until then the list of voters may be about to change."""
        return self.votes and self.applied >= self.commit_index

    # --- messages ----------------------------------------------------------------------------------------------------

    def receive(self, peer: str, frame: Frame) -> bool:
        """
        Process a message of *peer*. Answers go into `outbox`.

        Returns whether there is more to do now than to send them. Most heartbeats and their answers bring nothing new.
        Of the acknowledgements of an entry, only the one that makes a majority does.

        Raises:
            LogDiverged: The message contradicts entries that are committed here.
            ValueError: The message has entries of a kind that no node sends.
        """
        match frame:
            case Append():
                before = self._followed()
                self._receive_append(peer, frame)
                return self._followed() != before
            case NextIndex():
                known = self._acknowledgements.of(peer)
                if guards.of_this_term(frame, self.term) and peer not in self._impostors:
                    self._receive_next_index(peer, frame)
                return self._acknowledgements.of(peer) != known and (self.may_commit or self.handing_over)
            case Forward(command=command):
                _check(command)
                if self.is_leader:
                    self.submit(command[1:])
            case RequestVote():
                self._core.receive(peer, to_core(frame))
            case Vote():
                if self._counts(peer) and self._may_stand and self._elections.counts_votes_of(frame.term):
                    self._core.receive(peer, to_core(frame))
            case TimeoutNow():
                self._order_to_stand = (peer, frame)
            case PreVote():
                self._note_commit(*frame.committed)
                self.outbox.append((peer, self._elections.answer(frame, self.commit_index)))
            case PreVoteAnswer():
                self._note_commit(*frame.committed)
                if self._counts(peer) and self._elections.would_win(peer, frame) and self._may_stand:
                    self._elections.stand()
            case _:
                raise ValueError(f"{type(frame).__name__} is not a message of the consensus")
        return True

    def _followed(self) -> tuple[object, ...]:
        """
        Return what a message of the leader may change, to compare it afterwards.

        Without its entries: there is nothing to do with them before they are committed.
        """
        return self._core.term, self._core.leader, self._core.commit_index

    def _receive_append(self, peer: str, frame: Append) -> None:
        for command, _, _ in frame.entries:
            _check(command)
        if frame.term < self.term:
            # The leader missed an election that raised this node's term. The core would ignore the leader forever, and
            # this node cannot start another election: its pre-votes are rejected, or it has lost its vote since. This
            # RequestVote has an empty log and cannot be granted, but its term makes the leader step down. etcd's Raft
            # responds to an Append of an old term under pre-vote for the same reason.
            self.outbox.append((peer, RequestVote(self.term, 0, 0)))
            return
        if frame.term >= self.term:
            self._elections.note_leader()
            frame, self._proved = guards.only_news(self._journal, frame, self.commit_index)
            if frame.entries:
                self._order_to_stand = None  # the leader has given up waiting for this node, and goes on
        try:
            self._core.receive(peer, to_core(frame))
        finally:
            self._proved = None

    def _receive_next_index(self, peer: str, frame: NextIndex) -> None:
        if not self._peers.is_connected(peer):
            return  # it needs a snapshot first
        sent_up_to = self._core.next_index(peer)
        # Every log begins with the same first entry, which is never sent.
        frame = msgspec.structs.replace(frame, next_index=max(frame.next_index, FIRST_INDEX + 1))
        if not self.is_leader or not frame.success or frame.reset:
            self._core.receive(peer, to_core(frame))
            return
        self._acknowledgements.note(peer, frame.next_index - 1)
        countable = min(frame.next_index, self._acknowledgements.countable + 1)
        self._core.receive(peer, to_core(msgspec.structs.replace(frame, next_index=countable)))
        # At each acknowledgement the core sets the next index back to it, and sends again everything that is under way.
        # A link loses nothing while it lasts, so that is waste. After a broken link the peer asks with a reset.
        self._core.set_next_index(peer, max(sent_up_to, frame.next_index))

    def send(self, peer: str, message: Message) -> None:
        """Called by the core: put a message into `outbox`, or the peer into `lagging` if it needs a snapshot."""
        if wants_snapshot(message):
            self._peers.await_snapshot(peer)
            self.lagging.append(peer)
            return
        frame = from_core(message, self.term)
        if isinstance(frame, NextIndex):
            committed = max(self.commit_index, self.applied)
            frame = guards.back_to_commit(frame, committed, self._journal[-1][1])
            frame = guards.proved_only(frame, self._proved)
            if self._repeats(peer, frame):
                return
        self.outbox.append((peer, frame))

    def _repeats(self, peer: str, answer: NextIndex) -> bool:
        """Whether *peer* got the same answer a moment ago. A leader needs few of them to know that it has followers."""
        now = self._clock.now()
        if answer.success and not answer.reset and (peer, answer) == self._answered and now < self._answer_again_at:
            return True
        self._answered, self._answer_again_at = (peer, answer), now + _ANSWER_AGAIN_S
        return False


def _check(command: bytes) -> None:
    if not guards.acceptable(command):
        raise ValueError(f"an entry of kind {command[:1]!r}")
