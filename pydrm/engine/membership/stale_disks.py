"""
Detects voters that were started from an old copy of their data directory, such as a backup.

Such a voter has forgotten entries that it acknowledged. With its vote, nodes that lack these entries could form a
quorum, and changes acknowledged to clients would be lost.

    Rule 1.  Each voter records in the log the last committed entry that it has on disk (`ConfirmLog`), so all nodes
             know it across restarts and leader changes. A healthy voter never loses such an entry. It may lose entries
             that it merely acknowledged, since a new leader truncates uncommitted ones.
    Rule 2.  A Hello contains the sender's last log index. If that is below an entry confirmed by another process of the
             same voter, the voter is rejected until it is removed from the voters. Confirmations by the same process
             prove nothing, because they may have overtaken the Hello.
    Rule 3.  A lagging node may connect to such a voter before it reads the confirmation. It then closes the connection
             and checks the next Hello.
    Rule 4.  With two voters, a quorum is both, so each has all committed entries. An old copy is harmless there and is
             accepted; it gets the missing entries from the other voter.

A copy may also have an old voter list, in which it is a quorum by itself. Confirmations do not reveal it once it has
lost its vote. The next rules rely on Raft's guarantee that a leader has every committed entry.

    Rule 5.  A voter that lacks a committed entry cannot win an election legitimately, so it starts none. If it is the
             only voter in its own list, it is an old copy, because nothing can have been committed without it.
    Rule 6.  A node does not follow a leader whose voter list is too old for a legitimate one, and never gives up
             committed entries for a leader with any older list.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from pydrm.core.codec import CodecError, decode_entry
from pydrm.core.command_table import supports
from pydrm.core.commands.settings import ConfirmLog
from pydrm.core.state.records.settings import Settings, Voter
from pydrm.core.state.state import State
from pydrm.engine.disk.entries import REGULAR
from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import Append, Frame, Hello, ReplicaStatus, RequestVote, SnapshotOffer
from pydrm.engine.links.link_problems import Problem
from pydrm.engine.raft.guards import LogDiverged
from pydrm.engine.raft.raft import Raft
from pydrm.errors import DiskFailed

_CONFIRM_RETRY_S = 2.0
# A copy has the names and ids of the original and dials its voters, so the node that a message names may be healthy.
_MAY_BE_A_COPY = "First check whether a copy of the cluster runs, as for a drill or staging: if so, only stop that"


class StaleDisks:
    """Sans I/O. All times are in seconds on the same clock."""

    def __init__(self, me: Hello, state: State) -> None:
        """*me* is any Hello of this process."""
        self._me = me
        self._state = state
        self._confirmed_at = float("-inf")
        self._checked: Settings | None = None
        self._in_log: dict[str, ConfirmLog] = {}
        self._follows = ("", 0)  # the last leader that was accepted, and its term

    def read(self, journal: Journal) -> None:
        """
        Read the confirmations at the end of the log, which may not be committed. Call it before the first Hello.

        A confirmation is valid even if its entry is never committed, and this node could be elected with the vote of an
        old copy before applying it.
        """
        first = journal.getRaftCommitIndex() + 1 - journal.base[0]
        for command, _, _ in journal[max(first, 0) :]:
            if command[:1] != REGULAR:
                continue
            with suppress(CodecError):  # the node stops when it applies the entry
                found = [request.command for request in decode_entry(command[1:])]
                self._in_log.update((one.name, one) for one in found if isinstance(one, ConfirmLog))

    def confirmation(self, now: float, applied: int) -> ConfirmLog | None:
        """
        Return the confirmation to submit together with a renewal, if one is due. It shares the renewal's entry.

        Submit it once all current journal changes are on disk.

        Args:
            applied: The last entry that this node has applied.
        """
        settings, me = self._state.settings, self._me
        voter = settings.voter(me.node) if settings is not None else None
        if voter is None or voter.replica_id != me.replica_id or not supports(settings, ConfirmLog):
            return None
        if now - self._confirmed_at < _CONFIRM_RETRY_S:
            return None
        self._confirmed_at = now
        return ConfirmLog(me.node, me.replica_id, me.nonce, applied)

    def rejection_reason(self, theirs: Hello) -> Problem | None:
        """Return the reason for rejecting the sender of *theirs*, or None to accept it."""
        settings = self._state.settings
        voter = settings.voter(theirs.node) if settings is not None else None
        if settings is None or voter is None or len(settings.voters) == 2:
            return None
        if (theirs.cluster_id, theirs.replica_id) != (settings.cluster_id, voter.replica_id):
            return None
        confirmed = self._confirmed(voter, theirs.nonce)
        if not 0 <= theirs.log_end < confirmed:
            return None
        name = voter.name
        if self._me.voters_wanted:
            return Problem(f"{name} runs on an old copy of its data directory, and has to start afresh")
        cause = (
            f"{name} runs on an old copy of its data directory: its log ends at entry {theirs.log_end}, and {name} had "
            f"entry {confirmed}. With its vote, acknowledged data could be lost. {_MAY_BE_A_COPY}"
        )
        if len(settings.voters) > 1:
            remedy = (
                f"stop {name}, move its directory aside, start it, and run on one of them: pydrm nodes replace {name}"
            )
            return Problem(cause, if_quorum=remedy, isolates=False)
        return Problem(
            f"{cause}. Start {name} with the directory that it last used, or make a new cluster of the copy: "
            "pydrm recover --force-new-cluster DATA_DIR"
        )

    def _confirmed(self, voter: Voter, process: str) -> int:
        """Return the last entry that *voter* confirmed from a process other than *process*."""
        confirmed = voter.confirmed if voter.process != process else 0
        newer = self._in_log.get(voter.name)
        if newer is None or newer.replica_id != voter.replica_id or newer.process == process:
            return confirmed
        return max(confirmed, newer.index)

    def linked_too_early(self, hellos: Mapping[str, Hello]) -> list[str]:
        """Return the connected peers whose Hello must be checked again (rule 3). Call it after each tick."""
        settings = self._state.settings
        if settings is self._checked:
            return []
        self._checked = settings
        return [peer for peer, hello in hellos.items() if self.rejection_reason(hello)]

    def is_false_leader(self, peer: str, frame: Frame, term: int, hello_of: Callable[[str], Hello | None]) -> bool:
        """
        Return whether Raft must not see *frame*, because its sender leads with an outdated voter list (rule 6).

        Appends are checked once per term, since a leader's Hello may lag behind its own changes. A leader from before
        *term* is harmless, and needs Raft's response in order to step down.
        """
        if not isinstance(frame, (Append, SnapshotOffer, RequestVote)):
            return False
        if isinstance(frame, Append) and self._follows == (peer, frame.term):
            return False
        theirs, settings = hello_of(peer), self._state.settings
        if theirs is None or settings is None or frame.term < term:
            return False
        names = [name for name, _ in theirs.members]
        is_older = theirs.members_revision < settings.voters_revision
        if isinstance(frame, SnapshotOffer):
            return is_older  # it would replace the log without a comparison
        if isinstance(frame, RequestVote):
            # Any other node may be lagging. A sole voter needs no votes, and would only depose the real leader.
            return is_older and names == [peer]
        if cannot_lead(names, theirs.members_revision, settings.voters_revision):
            return True
        self._follows = (peer, frame.term)
        return False


def cannot_lead(voters: Collection[str], revision: int, newest: int) -> bool:
    """
    Return whether a leader with *voters* as of *revision* must be refused by a node that has revision *newest*.

    A new leader may not know yet that the last change is committed, and needs followers to find out. A sole voter
    needs none. Before the first entry is applied, the revision is 0 and the voters are those of revision 1.
    """
    return newest - max(revision, 1) > (0 if len(voters) == 1 else 1)


def lacks_committed(raft: Raft, revision: int, other: ReplicaStatus) -> bool:
    """
    Return whether this node, with the voter list *revision*, lacks an entry that *other* has applied (rule 5).

    A replica with an older list may itself be an old copy that has appended entries, so its log proves nothing.
    """
    if other.revision < revision or not revision or raft.applied < raft.commit_index:
        return False
    if other.applied > raft.applied + raft.backlog:
        return True
    return other.revision > revision and other.revision > revision + raft.pending_changes


def is_old_copy(me: Hello, voters: Collection[Voter]) -> bool:
    """Return whether a peer with the list *voters* rejects the sender of *me* (rules 2 and 4)."""
    confirmed = (one.confirmed for one in voters if one.replica_id == me.replica_id and one.process != me.nonce)
    return len(voters) != 2 and me.log_end < max(confirmed, default=0)


def diverged(node: str, error: LogDiverged) -> DiskFailed:
    """Return the exception that stops *node* after *error*, which Raft rules out unless a voter loses data."""
    return DiskFailed(
        f"{error}: the current quorum lacks entries that this node has acknowledged. One of them was probably "
        f"started from an old copy of its data directory. {_MAY_BE_A_COPY}. To keep their data, stop {node}, move its "
        f"directory aside, start it, and run on one of them: pydrm nodes replace {node}. To keep the data of {node}, "
        "stop all nodes, and run there: pydrm recover --force-new-cluster DATA_DIR"
    )
