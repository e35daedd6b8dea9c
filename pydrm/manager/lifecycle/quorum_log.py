"""
`QuorumLog`: warns while this node has no quorum, or a voter stays away for longer than a deploy takes.

Every node reports its own lack of quorum. Only the leader reports an absent voter, so that a large cluster logs it
once. No warning suggests `pydrm recover`, because a node cannot tell dead voters from a partition.
"""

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
        self._lost_at: float | None = None
        self._warned_at: float | None = None
        self._absent_since: dict[str, float] = {}
        # The absent voters that this node has warned about.
        self._named: set[str] = set()

    def check(self, status: EngineStatus, now: float) -> None:
        absent = {*status.voters} - {self._node, *status.linked}
        self._absent_since = {name: self._absent_since.get(name, now) for name in absent}
        if status.has_majority:
            self._end_loss(now)
            self._check_voters(status, absent, now)
        else:
            self._check_loss(status, absent, now)

    def _end_loss(self, now: float) -> None:
        if self._lost_at is not None and self._warned_at is not None:
            self._warn("quorum.restored", f"this node has quorum again, after {now - self._lost_at:.0f} s")
            # Voters return one by one, so the remaining ones get their time again.
            self._absent_since = dict.fromkeys(self._absent_since, now)
        self._lost_at = self._warned_at = None

    def _check_voters(self, status: EngineStatus, absent: set[str], now: float) -> None:
        if back := self._named.intersection(status.linked):
            self._warn("voter.returned", f"{', '.join(sorted(back))} can be reached again")
        self._named &= absent
        overdue = {name for name in absent if now - self._absent_since[name] >= ABSENT_S}
        if status.leader == self._node and overdue - self._named:
            self._named |= overdue
            voters = len(status.voters)
            left = f"{voters - len(absent)} of {voters} voters are left, and {voters // 2 + 1} are needed"
            self._warn("voter.absent", f"{unreachable(self._named, status.dial_failures)}; {left}")

    def _check_loss(self, status: EngineStatus, absent: set[str], now: float) -> None:
        if self._lost_at is None:
            self._lost_at = now
        due_at = self._lost_at + NO_QUORUM_S if self._warned_at is None else self._warned_at + REPEAT_S
        if now < due_at:
            return
        self._warned_at = now
        if absent:
            why = f"{unreachable(absent, status.dial_failures)}. {MAY_BE_CUT_OFF}"
        else:
            why = "it reaches all voters, but no leader"
        self._warn("quorum.lost", f"this node has had no quorum for {now - self._lost_at:.0f} s: {why}")

    def _warn(self, name: str, text: str) -> None:
        logger.warning("%s", text, extra=event(name, node=self._node))
