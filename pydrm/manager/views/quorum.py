"""The voters that are currently available, as seen by one node. Thread-safe."""

from collections.abc import Collection, Mapping, Sequence, Set
from typing import Literal

import attrs

from pydrm.core.decide.placement.isolation import VOTERS_WAIT_S, delays_failover
from pydrm.core.state.records.nodes import NodeState, Role
from pydrm.core.state.state import State
from pydrm.engine import EngineStatus
from pydrm.engine.links.link_problems import MAY_BE_CUT_OFF, unreachable

_VoterState = Literal["down", "stopping", "unreachable"]


@attrs.frozen
class Quorum:
    """
    One node's view of the quorum.

    Attributes:
        voters: The names of all voters.
        unavailable: The state of each unavailable voter, by name: "down", "stopping" or "unreachable".
        exists: Whether this node has quorum. If not, its state may be out of date.
        eligible: Among identical replicas, those that can keep or take a vote; None for named voters.
    """

    voters: Sequence[str]
    unavailable: Mapping[str, _VoterState]
    exists: bool
    eligible: Set[str] | None = None

    @classmethod
    def seen_by(cls, me: str, state: State, status: EngineStatus, *, identical: bool = False) -> Quorum:
        """Return the view of the node *me*. A lease outlives a crashed node, so connections are checked too."""
        unavailable: dict[str, _VoterState] = {}
        for name in status.voters:
            node = state.nodes.get(name)
            if node is None or not node.is_alive:
                unavailable[name] = "down"
            elif node.state is NodeState.DRAINING:
                unavailable[name] = "stopping"
            elif name != me and name not in status.linked:
                unavailable[name] = "unreachable"
        if not identical:
            return cls(status.voters, unavailable, status.has_majority)
        # Spares are not connected to each other, so only the voters' connections count.
        alive = (node for node in dict(state.nodes).values() if node.state is NodeState.ALIVE)
        eligible = {node.name for node in alive if node.role is Role.VOTER} - unavailable.keys()
        return cls(status.voters, unavailable, status.has_majority, eligible)

    @property
    def tolerated_failures(self) -> int:
        """How many more voters may fail before the quorum is lost; 0 without quorum."""
        return max(self._available() - _needed(len(self.voters)), 0) if self.exists else 0

    @property
    def health(self) -> Literal["healthy", "degraded", "no quorum"]:
        """See `ClusterStatus.health`. A single voter never had redundancy, so it doesn't count as degraded."""
        if not self.exists:
            return "no quorum"
        return "degraded" if len(self.voters) > 1 and not self.tolerated_failures else "healthy"

    def problem_of_stopping(self, name: str) -> str:
        """Return why there would be no quorum after the node *name* has stopped; "" if there would be one."""
        if not self.exists:
            return "this node has no quorum, so its view of the cluster may be out of date"
        if self.eligible is None:
            return self._shortfall(name, len(self.voters))
        # The vote of a stopping replica moves to a spare or is removed, down to a single voter.
        return "" if self.eligible - {name} else "no other replica can vote, so the cluster's state would be lost"

    def problem_of_removing(self, name: str) -> str:
        """Return why the other voters would have no quorum after *name* has lost its vote; "" if they would."""
        # The state machine rejects an unknown voter and the last one.
        return self._shortfall(name, len(self.voters) - 1) if name in self.voters and len(self.voters) > 1 else ""

    def _available(self, without: str = "") -> int:
        return sum(name != without and name not in self.unavailable for name in self.voters)

    def _shortfall(self, without: str, voters: int) -> str:
        if self._available(without) >= _needed(voters):
            return ""
        others = "".join(f", and {name} is {why}" for name, why in sorted(self.unavailable.items()) if name != without)
        return f"quorum would be lost: {_needed(voters)} of {voters} voters must be running{others}"


def why_no_quorum(me: str, status: EngineStatus, peers: Collection[str], *, identical: bool) -> list[str]:
    """Return the causes and remedies if the node *me* has no quorum, followed by the engine's other problems."""
    if status.is_loading:
        return ["this node is still reading its data directory"]
    problems = [str(problem) for problem in status.problems]
    # The fault may be this node's own, while the others have quorum.
    may_be_isolated = any(problem.isolates for problem in status.problems)
    if status.has_majority or (identical and may_be_isolated):
        return problems
    missing = {*(status.voters or peers)} - {me, *status.linked}
    is_lost = status.formed and missing and len(status.voters) - len(missing) < _needed(len(status.voters))
    if is_lost and not identical and not may_be_isolated:
        of_links = (problem.cause for problem in status.problems if problem.peer)
        causes = "; ".join([unreachable(missing, status.dial_failures), *of_links])
        remedy = "If the quorum is lost permanently, stop all nodes and run `pydrm recover DATA_DIR` on a voter"
        return [
            f"{causes}. {MAY_BE_CUT_OFF}. {remedy}",
            *(str(problem) for problem in status.problems if not problem.peer),
        ]
    if silent := missing - {problem.peer for problem in status.problems}:
        cause = unreachable(silent, status.dial_failures)
        if not status.formed and not identical:
            cause += ". The first start of a cluster needs all of its voters; later, a majority is enough"
        return [cause, *problems]
    if missing:
        return problems
    return ["no leader is elected" if status.formed else "the cluster is not formed yet", *problems]


def missing_votes(state: State) -> dict[str, str]:
    """Return a warning for each running node that is configured as a voter and has no vote, by name."""
    voters = {voter.name for voter in state.settings.voters} if state.settings is not None else set()
    return {
        name: f"{name} is configured as a voter but has no vote. Run on another node: pydrm nodes add {name}"
        for name, node in sorted(dict(state.nodes).items())
        if node.role is Role.VOTER and node.state is NodeState.ALIVE and name not in voters
    }


def too_few_voters(status: EngineStatus) -> str:
    """Return a warning if a cluster of identical replicas has fewer voters than configured, or ""."""
    if not status.missing_voters or not status.has_majority:
        return ""
    wanted = len(status.voters) + status.missing_voters
    return f"only {len(status.voters)} of {wanted} voters: start more replicas, or lower the setting `voters`"


def delayed_failovers(state: State, quorum: Quorum) -> list[str]:
    """Return a notice for each voter whose resources wait for its replacement."""
    return [
        f"{name} went down right after a takeover, so one of its resources may crash its holders. They wait for up to "
        f"{VOTERS_WAIT_S:g} s for a new voter, because another crash would lose the quorum"
        for name, why in quorum.unavailable.items()
        if why == "unreachable" and delays_failover(state, name)
    ]


def _needed(voters: int) -> int:
    return voters // 2 + 1
