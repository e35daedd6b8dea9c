"""
The interface for code that runs on the engine's thread and submits commands of its own.

A lease must be renewed and monitored even while the app's loop is busy, so the code that does this implements
`Participant`.
"""

from typing import Protocol

import msgspec

from pydrm.core.commands.request import Command, Request
from pydrm.core.machine import Outcome
from pydrm.core.state.records.nodes import Incarnation, Node
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State


def join_nonce(process: str, unique: str) -> str:
    """Return a nonce for a Join that names the *process*, as in `EngineConfig.nonce`."""
    return f"{process}.{unique}"


def is_of_process(node: Node, process: str) -> bool:
    """Return whether this incarnation belongs to *process*."""
    return node.nonce.startswith(join_nonce(process, ""))


class Membership(msgspec.Struct, frozen=True):
    """The members of the cluster when it was formed, as this node's data directory records them."""

    cluster_id: str
    voters: tuple[Voter, ...]
    directory: str  # DataDirectory.on_this_host
    address: str = ""  # of this node, if it was not configured


class RaftStatus(msgspec.Struct, frozen=True):
    """
    This node's Raft status. Times are in seconds on the engine's clock.

    Attributes:
        leads_since: When this node became the leader; None if it is not the leader.
        leader: The leader, as far as this node knows.
        up_to_date_at: The last time this node heard from the leader, provided that it has applied all entries committed
            at that time.
    """

    leads_since: float | None
    leader: str | None
    term: int
    applied: int
    up_to_date_at: float


class Port(Protocol):
    """The engine's interface for a participant. Only for use on the engine's thread."""

    state: State

    def submit(self, command: Command) -> None:
        """Submit *command* to the log at the next tick. It is not retried and may be lost silently."""

    def leader_delay_s(self, now: float, *, is_late: bool) -> float:
        """
        Return the current round-trip time to the leader; 0 if unknown. Call it on each tick.

        It is measured only while a renewal *is_late*. A slow leader may then be replaced; see `delays`.
        """

    def propose_as(self, client: Incarnation) -> None:
        """Propose the app's requests as this incarnation from now on."""

    def wake(self) -> None:
        """Schedule a tick."""


class Participant(Protocol):
    def formed(self, port: Port, membership: Membership) -> None:
        """Called once when the cluster is formed, before any entry is applied."""

    def applied(self, request: Request, outcome: Outcome, now: float) -> None:
        """Called after *request* was applied."""

    def restored(self, now: float) -> None:
        """Called after the state was restored from a snapshot. `applied` is not called for the entries it covers."""

    def exited(self, node: str, process: str, state: State) -> None:
        """Called, maybe repeatedly and late, when the process of *node* with that nonce has certainly exited."""

    def tick(self, now: float, status: RaftStatus) -> None:
        """Run pending work. Called after entries were applied, at `next_at`, and at least every `IDLE_S`."""

    def next_at(self, now: float) -> float:
        """Return when `tick` must be called next. *now* or earlier means soon, at an unknown time."""

    async def stopped(self) -> None:
        """Called once when the engine stops and can no longer renew leases."""
