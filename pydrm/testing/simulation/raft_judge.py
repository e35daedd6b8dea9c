"""
Check Raft's invariants after each event in a node's engine.

    - A term has at most one leader.
    - A node campaigns and wins only with the newest voter list that its log proves to be committed.
    - A leader has the votes of a quorum of that list, counted by replica id.
    - A leader has every entry that was committed in an earlier term.

The checks read the Raft logs and states directly instead of trusting the counts in `Raft`.
"""

from collections import defaultdict
from collections.abc import Callable, Collection

import attrs

from pydrm.core.codec import changes_voters
from pydrm.engine.disk.journal import Journal
from pydrm.engine.replica import Replica
from pydrm.testing.simulation.node import SimulatedNode


@attrs.frozen
class _Seen:
    """A node's state after an event. A change of *key* triggers a check."""

    key: tuple[object, ...]
    campaign_terms: int | None
    led_in: int | None
    applied: int
    voters: dict[str, str]


class RaftJudge:
    def __init__(self, nodes: Collection[SimulatedNode], violated: Callable[[str], None]) -> None:
        self._nodes = nodes
        self._violated = violated
        self._seen: dict[Replica, _Seen] = {}
        # Keyed by cluster id first, because a recovered cluster has a different log.
        self._leaders: dict[tuple[str, int], str] = {}
        self._votes: defaultdict[tuple[str, int, str], set[tuple[str, str]]] = defaultdict(set)
        self._committed: defaultdict[str, dict[int, tuple[int, int]]] = defaultdict(dict)  # term -> (index, its term)

    def check(self, node: SimulatedNode) -> None:
        replica = node._replica
        raft = replica._member.raft if replica is not None else None
        if replica is None or raft is None:
            return
        directory = replica._storage.directory
        journal, before = directory.journal, self._seen.get(replica)
        term, vote, leads = journal.getCurrentTerm(), journal.getVotedForNodeId(), raft.is_leader
        # A single voter commits its first entry of a term before that is on disk.
        committed = min(journal.getRaftCommitIndex(), journal.on_disk)
        key = (term, vote, leads, committed, raft.applied)
        if before is not None and before.key == key:
            return
        name = directory.identity.node
        stands, cluster = vote == name, directory.identity.cluster_id
        now = _Seen(key, term if stands else None, term if leads else None, raft.applied, replica._members.voters)
        self._seen[replica] = now
        before = before or now
        if vote is not None:
            self._votes[cluster, term, vote].add((name, replica.replica_id))
        wins = leads and before.led_in != term
        if (wins or (stands and before.campaign_terms != term)) and _proves_newer_voters(journal, before.applied):
            self._violated(f"{node.name} campaigns in term {term} with an outdated voter list")
        if wins:
            self._check_leader(name, cluster, term, before.voters, journal)
        if committed > max(journal.base[0], self._committed[cluster].get(term, (0, 0))[0]):
            self._committed[cluster][term] = journal[committed - journal.base[0]][1:]

    def _check_leader(self, name: str, cluster: str, term: int, voters: dict[str, str], journal: Journal) -> None:
        if (other := self._leaders.setdefault((cluster, term), name)) != name:
            self._violated(f"{other} and {name} both lead in term {term}")
        votes = sorted(voter for voter, _ in self._votes[cluster, term, name] & voters.items())
        if 2 * len(votes) <= len(voters):
            self._violated(f"{name} leads in term {term} with the votes of {votes} out of {sorted(voters)}")
        if any(node.is_old_copy for node in self._nodes):
            return  # a voter has lost entries, which breaks Raft's assumptions
        first = journal.base[0]
        for since, (index, entry_term) in self._committed[cluster].items():
            if (
                since < term
                and index >= first
                and (index > journal.last_index or journal[index - first][2] != entry_term)
            ):
                self._violated(f"{name} leads in term {term} without the committed entry {index}")


def _proves_newer_voters(journal: Journal, applied: int) -> bool:
    """Return whether the log has two voter changes after index *applied*; the second proves the first committed."""
    return sum(changes_voters(command[1:]) for command, _, _ in journal[applied + 1 - journal.base[0] :]) > 1
