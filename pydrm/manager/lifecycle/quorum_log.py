"""`QuorumLog`: warns while this node has no quorum, or a voter stays away for longer than a deploy takes."""

from __future__ import annotations

from math import inf

from pydrm.engine import EngineStatus
from pydrm.engine.links.link_problems import MAY_BE_CUT_OFF, unreachable
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

NO_QUORUM_S = 30.0  # longer than it takes to stop the nodes one by one
ABSENT_S = 300.0
REPEAT_S = 600.0


class QuorumLog:
    """Call `check` every few seconds, from the join until the node begins to stop."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._lost_at, self._warned_at = inf, -inf
        self._absent_since: dict[str, float] = {}
        self._named: set[str] = set()

    def check(self, status: EngineStatus, now: float) -> None:
        if status.has_majority:
            if self._warned_at > -inf:
                self._warn("quorum.restored", f"has quorum again, after {now - self._lost_at:.0f} s")
            self._lost_at, self._warned_at = inf, -inf
            self._check_voters(status, now)
            return
        self._lost_at = min(self._lost_at, now)
        self._absent_since.clear()
        if now - self._lost_at >= NO_QUORUM_S and now - self._warned_at >= REPEAT_S:
            self._warned_at = now
            self._warn(
                "quorum.lost", f"this node has had no quorum for {now - self._lost_at:.0f} s: {self._why(status)}"
            )

    def _absent(self, status: EngineStatus) -> set[str]:
        return {*status.voters} - {self._node, *status.linked}

    def _why(self, status: EngineStatus) -> str:
        if absent := self._absent(status):
            return f"{unreachable(absent, status.dial_failures)}. {MAY_BE_CUT_OFF}"
        return "it reaches all voters, but no leader"

    def _check_voters(self, status: EngineStatus, now: float) -> None:
        absent = self._absent(status)
        self._absent_since = {name: self._absent_since.get(name, now) for name in absent}
        if back := self._named.intersection(status.linked):
            self._warn("voter.returned", f"{', '.join(sorted(back))} can be reached again")
        self._named &= absent
        overdue = {name for name in absent if now - self._absent_since[name] >= ABSENT_S}
        if status.leader == self._node and overdue - self._named:
            self._named = overdue
            voters = len(status.voters)
            left = f"{voters - len(absent)} of {voters} voters are left, and {voters // 2 + 1} are needed"
            self._warn("voter.absent", f"{unreachable(overdue, status.dial_failures)}; {left}")

    def _warn(self, name: str, text: str) -> None:
        logger.warning("%s", text, extra=event(name, node=self._node))
