"""
`StaleDisks`: finds voters that were started from an old copy of their data directory, such as a backup.

Such a voter has forgotten entries that it acknowledged. With its vote, nodes that lack these entries could have a
majority, and changes that clients were told are safe would be lost.

    Rule 1.  Each voter confirms in the log up to which entry its disk has everything that is committed (`ConfirmLog`).
             So all nodes know that, also after a restart, and whichever node leads. A healthy voter never loses such an
             entry. It may lose entries that it merely acknowledged: a new leader cuts off uncommitted ones.
    Rule 2.  A Hello contains where the sender's log ends. If that is before the entry that another process of the same
             voter has confirmed, the voter is refused, until a command takes its vote away. Confirmations of the same
             process prove nothing: they may have overtaken the Hello.
    Rule 3.  A node that was behind may have linked such a voter before it read the confirmation. When it has, it closes
             the link, and judges the next Hello.
    Rule 4.  Of two voters each has everything that is committed, because a majority is both. So an old copy does no
             harm there, and is let in: it gets the missing entries from the other voter.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from pydrm.core.codec import CodecError, decode_entry
from pydrm.core.command_table import speaks
from pydrm.core.commands.settings import ConfirmLog
from pydrm.core.state.records.settings import Settings, Voter
from pydrm.core.state.state import State
from pydrm.engine.disk.entries import REGULAR
from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import Hello
from pydrm.engine.raft.guards import LogDiverged
from pydrm.errors import DiskFailed

_CONFIRM_AGAIN_S = 2.0


class StaleDisks:
    """Sans I/O; *now* in seconds of one clock."""

    def __init__(self, me: Hello, state: State) -> None:
        """*me*: any Hello of this process."""
        self._me = me
        self._state = state
        self._confirmed_at = float("-inf")
        self._judged: Settings | None = None
        self._in_log: dict[str, ConfirmLog] = {}

    def read(self, journal: Journal) -> None:
        """
        Read the confirmations at the end of the log, which may not be committed. To be called before the first Hello.

        A confirmation is true whatever becomes of its entry. And this node could lead with the vote of an old copy
        before it applies them.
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
        Return the confirmation to submit together with a renewal, if one is due. So it needs no entry of its own.

        Submit it when the journal, as it is now, is on disk.

        Args:
            applied: The last entry that this node has applied.
        """
        settings, me = self._state.settings, self._me
        voter = settings.voter(me.node) if settings is not None else None
        if voter is None or voter.replica_id != me.replica_id or not speaks(settings, ConfirmLog):
            return None
        if now - self._confirmed_at < _CONFIRM_AGAIN_S:
            return None
        self._confirmed_at = now
        return ConfirmLog(me.node, me.replica_id, me.nonce, applied)

    def rejection_reason(self, theirs: Hello) -> str:
        """Return why the node that sent *theirs* is refused, in words for people; "" if it is accepted."""
        settings = self._state.settings
        voter = settings.voter(theirs.node) if settings is not None else None
        if settings is None or voter is None or len(settings.voters) == 2:
            return ""
        if (theirs.cluster_id, theirs.replica_id) != (settings.cluster_id, voter.replica_id):
            return ""
        confirmed = self._confirmed(voter, theirs.nonce)
        if not 0 <= theirs.log_end < confirmed:
            return ""
        name = voter.name
        way_out = (
            f"Stop {name}, empty its directory, start it, and run: pydrm nodes replace {name}"
            if len(settings.voters) > 1
            else f"Start {name} with the directory that it last used, or make a new cluster of the copy: "
            "pydrm recover --force-new-cluster DATA_DIR"
        )
        return (
            f"{name} runs on an old copy of its data directory: its log ends at entry {theirs.log_end}, and {name} had "
            f"entry {confirmed}. With its vote, acknowledged data could be lost. {way_out}"
        )

    def _confirmed(self, voter: Voter, process: str) -> int:
        """The last entry that the voter has confirmed by another process than *process*."""
        confirmed = voter.confirmed if voter.process != process else 0
        newer = self._in_log.get(voter.name)
        if newer is None or newer.replica_id != voter.replica_id or newer.process == process:
            return confirmed
        return max(confirmed, newer.index)

    def linked_too_early(self, hellos: Mapping[str, Hello]) -> list[str]:
        """Return the linked peers whose Hello must be judged anew (rule 3). To be called after each tick."""
        settings = self._state.settings
        if settings is self._judged:
            return []
        self._judged = settings
        return [peer for peer, hello in hellos.items() if self.rejection_reason(hello)]


def diverged(node: str, error: LogDiverged) -> DiskFailed:
    """Return the error with which *node* stops after *error*. Raft excludes it while no voter forgets anything."""
    return DiskFailed(
        f"{error}: the voters that have a majority now lack what this node has acknowledged. One of them was probably "
        f"started from an old copy of its data directory. To go on with their data, stop {node}, empty its directory, "
        f"start it, and run: pydrm nodes replace {node}. To go on with the data of {node}, stop all nodes, and "
        "run there: pydrm recover --force-new-cluster DATA_DIR"
    )
