"""
Decides whether a cluster of identical replicas moved its votes in time, and was entitled to lose its quorum.

A lost quorum is a violation unless the run destroyed half or more of the current voters at once.

    Rule 1.  A voter is *destroyed* when its state ceases to exist. A process that leaves its directory behind is not.
    Rule 2.  The run is responsible if it killed the process or deleted the directory, if the process exited with code
             70, or if it stayed for `drain_timeout` after SIGTERM. Any other exit is the cluster's own fault.
    Rule 3.  A voter no longer counts as destroyed *at once* when the cluster has had a chance to move its vote: a
             replacement has become ready without it, or for `GRACE_S` beyond a lease there was no other fault, a
             quorum was running, and the vote had somewhere to go.
    Rule 4.  A resource may destroy two voters before it can be suspected. After that it counts for one at a time,
             once protocol 4 is active.
    Rule 5.  One of three voters may stop with its vote if it has a directory. If that is then deleted, the cluster is
             no worse off than with two voters.
    Rule 6.  A vote is *vacant* if there are too few voters, or if one is destroyed. A replica that could take it must
             not wait for `GRACE_S` beyond a lease while a quorum is running and there is no other fault. This is a
             violation even if the quorum survives, because rule 3 only counts the voters that remain.
"""

import enum
from collections.abc import Collection, Mapping

import attrs

from pydrm.core.state.records.settings import Settings

__all__ = ["End", "Member", "QuorumJudge"]

GRACE_S = 6.0
_JOIN_S = 12.0  # several probe rounds, each of which waits for silent addresses


class End(enum.Enum):
    """Who is responsible for the end of a voter (rules 2, 4 and 5)."""

    RUN = enum.auto()
    SUSPECT = enum.auto()
    STOP = enum.auto()
    CLUSTER = enum.auto()


@attrs.frozen
class Member:
    """A running replica, as the platform sees it."""

    name: str
    started_at: float
    is_ready: bool
    is_stopping: bool


@attrs.define
class _Ending:
    at: float
    end: End | None = None  # None while it is stopping
    is_overdue: bool = False


class QuorumJudge:
    """Replicas are identified by their names in the replicated state."""

    def __init__(self, lease_ttl: float) -> None:
        self._grace_s = lease_ttl + GRACE_S
        self._endings: dict[str, _Ending] = {}
        self._no_grace_at: dict[str, float] = {}
        self._waits_since: dict[tuple[str, int, bool], float] = {}

    def stopping(self, name: str, now: float) -> None:
        self._endings.setdefault(name, _Ending(now))

    def destroyed(self, name: str, end: End, now: float) -> None:
        ending = self._endings.setdefault(name, _Ending(now))
        if ending.end is None:
            ending.at, ending.end = now, end

    def is_destroyed(self, name: str) -> bool:
        return name in self._endings and self._endings[name].end is not None

    def awaits_move(self, settings: Settings) -> bool:
        """Return whether a voter is stopping or destroyed. Only then is it necessary to call `look`."""
        return any(voter.name in self._endings for voter in settings.voters)

    def look(self, settings: Settings, members: Collection[Member], now: float, disturbed_at: float) -> None:
        """Apply rule 3. *disturbed_at* is the last time at which a fault was in effect."""
        voters = {voter.name for voter in settings.voters}
        has_quorum = 2 * sum(one.name in voters for one in members) > len(voters)
        staying = [one for one in members if not one.is_stopping]
        spares = [one for one in staying if one.name not in voters]
        for name in voters & self._endings.keys():
            ending = self._endings[name]
            can_move = bool(spares) or len(voters) > 3 if ending.end else bool(staying)
            if not has_quorum or not can_move:
                self._no_grace_at[name] = now
                continue
            since = max(ending.at, disturbed_at, self._no_grace_at.get(name, 0.0))
            is_replaced = ending.end and any(one.is_ready and one.started_at > ending.at for one in spares)
            ending.is_overdue |= bool(is_replaced) or now - since > self._grace_s

    def has_vacancy(self, settings: Settings, wanted: int) -> bool:
        return sum(not self.is_destroyed(voter.name) for voter in settings.voters) < wanted

    def kept_waiting(self, settings: Settings, candidates: Mapping[str, bool], now: float) -> list[str]:
        """
        Return the replicas that have waited too long for a vote (rule 6). Call it at every step.

        Args:
            candidates: The replicas that could take a vacant vote now, and whether each has joined. One that has
                not, but can find the cluster, gets `_JOIN_S` for that first.
        """
        keys = [(name, settings.voters_revision, has_joined) for name, has_joined in candidates.items()]
        self._waits_since = {key: self._waits_since.get(key, now) for key in keys}
        waits = self._waits_since.items()
        return [name for (name, _, joined), since in waits if now - since > (self._grace_s if joined else _JOIN_S)]

    def has_lost_quorum(self, settings: Settings) -> bool:
        return 2 * sum(self.is_destroyed(voter.name) for voter in settings.voters) >= len(settings.voters)

    def objection(self, settings: Settings) -> str:
        """Return why the cluster should not have lost the quorum of these voters, or "" if it was entitled to."""
        lost: Mapping[str, _Ending] = {
            voter.name: self._endings[voter.name] for voter in settings.voters if self.is_destroyed(voter.name)
        }
        ends = [ending.end for ending in lost.values() if not ending.is_overdue]
        destroyed = ends.count(End.RUN) + (End.SUSPECT in ends) + (End.STOP in ends and len(settings.voters) == 3)
        if 2 * destroyed >= len(settings.voters):
            return ""
        reasons = {End.RUN: "was destroyed", End.SUSPECT: "got a suspect", None: "kept its vote"}
        return ", ".join(
            f"{name} {reasons.get(None if ending.is_overdue else ending.end, 'exited with its vote')}"
            for name, ending in lost.items()
        )
