"""
Safe handling of log entries that add or remove a voter (defect S8).

    Rule 1.  A change takes effect when it is applied, as in etcd's Raft. The state machine lists the voters.
    Rule 2.  A leader appends a change only after it has applied the previous change and an entry of its own term. A
             node stands for election only after it has applied everything that is committed.
    Rule 3.  A second change in the log proves that the first was committed. On replay, the log is therefore applied up
             to the second-to-last change immediately. `Engine` proposes each change twice for that reason.
    Rule 4.  A node grants its vote even if its log does not list it as a voter, because the candidate may have a newer
             list. The candidate counts only votes from the replicas on its own list.
    Rule 5.  Pre-votes and their responses name a committed entry. So voters learn that a change is committed even if
             only the removed node, which cannot lead, has heard it.

As a result, voter lists that are in use at the same time differ by at most one voter (Ongaro, "Consensus: Bridging
Theory and Practice", 2014, sections 4.1 and 4.2.2).
"""

from pydrm.core.codec import changes_voters, voter_to_change
from pydrm.engine.disk.journal import Journal
from pydrm.engine.raft.acknowledgements import Acknowledgements
from pydrm.engine.raft.elections import Elections
from pydrm.engine.raft.syncobj import Core, Peers

LAG_ENTRIES_MAX = 100  # entries; a new voter must be nearly up to date (Ongaro, 2014, section 4.2.1)


class VoterChanges:
    def __init__(
        self,
        name: str,
        core: Core,
        peers: Peers,
        acknowledgements: Acknowledgements,
        journal: Journal,
        elections: Elections,
    ) -> None:
        self._name = name
        self._core = core
        self._peers = peers
        self._acknowledgements = acknowledgements
        self._journal = journal
        self._elections = elections

    def submit(self, entry: bytes) -> None:
        """
        On the leader, append a voter change.

        A change that comes too early, or for a node that is too far behind, is dropped; the proposer retries it. A
        leader that is to be removed transfers leadership first.
        """
        if self._core.applied < self._core.first_index_of_term or self._not_applied():
            return
        name, goes = voter_to_change(entry)
        if goes and name == self._name and len(self._peers.voters) > 1:
            self._elections.hand_over(self._peers.voters)  # the leader must not remove itself
            return
        lacks = self._journal.last_index - self._acknowledgements.of(name)
        if not goes and name not in self._peers.voters and lacks > LAG_ENTRIES_MAX:
            return  # it would raise the quorum before it can contribute to it
        self._core.append(entry)

    @property
    def pending(self) -> int:
        """The number of unapplied changes in the log."""
        return len(self._not_applied())

    def any_up_to(self, index: int) -> bool:
        """Return whether the log has an unapplied change at or before *index*."""
        return any(change <= index for change in self._not_applied())

    def proved_index(self) -> int:
        """Return the last index that the changes in the log prove to be committed, or 0 (rule 3)."""
        changes = self._not_applied()
        return changes[-2] if len(changes) > 1 else 0

    def _not_applied(self) -> list[int]:
        """Return the indexes of the unapplied changes in the log, in order."""
        first = self._core.applied + 1 - self._journal.base[0]
        return [index for command, index, _ in self._journal[first:] if changes_voters(command[1:])]
