"""
`LeaderTracker`: how long ago this node heard the leader, and was up to date with it. Sans I/O.

A node may renew its lease only while it is up to date with the leader. So every time here is that of the newest proof.
"""

from __future__ import annotations

from pydrm.engine.participant import RaftStatus
from pydrm.engine.raft.raft import QUORUM_TIMEOUT_S, Raft


class LeaderTracker:
    """
    Attributes:
        leader: The leader at the last `update`.
    """

    def __init__(self) -> None:
        self.leader: str | None = None
        self._leads_since: float | None = None
        self._heard_at = self._up_to_date_at = float("-inf")
        self._heard_commit: tuple[float, int] | None = None

    def note_append(self, now: float, commit_index: int) -> None:
        """Record a message of this term's leader, and the commit index in it."""
        self._heard_at = now
        if self._heard_commit is None:
            self._heard_commit = (now, commit_index)

    def update(self, raft: Raft, now: float) -> bool:
        """To be called after each tick. Returns whether there is a new leader."""
        if raft.is_leader:
            self._leads_since = now if self._leads_since is None else self._leads_since
            self._heard_at = now
            if raft.applied >= raft.commit_index:
                self._up_to_date_at = now
        else:
            self._leads_since = None
            if self._heard_commit is not None and raft.applied >= self._heard_commit[1]:
                self._up_to_date_at = self._heard_commit[0]
                self._heard_commit = None
        before, self.leader = self.leader, raft.leader
        return self.leader is not None and self.leader != before

    def raft_status(self, raft: Raft) -> RaftStatus:
        return RaftStatus(self._leads_since, raft.leader, raft.term, raft.applied, self._up_to_date_at)

    def has_majority(self, raft: Raft, now: float) -> bool:
        """Whether a majority answered the leader lately, as far as this node can tell."""
        return raft.leader is not None and now - self._heard_at < QUORUM_TIMEOUT_S
