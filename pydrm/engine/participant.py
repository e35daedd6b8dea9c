"""
`Participant`: takes part in the consensus on the engine's own thread, beside the requests of the app.

A lease must be renewed and watched while the app's loop is busy, so the code that does this implements `Participant`.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from pydrm.core.commands.request import Command, Request
from pydrm.core.machine import Outcome
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State


class Membership(msgspec.Struct, frozen=True):
    """The members of the cluster when it was formed, as this node's data directory records them."""

    cluster_id: str
    voters: tuple[Voter, ...]
    directory: str  # DataDirectory.on_this_host


class RaftStatus(msgspec.Struct, frozen=True):
    """
    How this node stands in the consensus group. Seconds are on the engine's clock.

    Attributes:
        leads_since: When this node became the leader; None if it does not believe that it leads.
        leader: The leader, as far as this node knows.
        up_to_date_at: The newest time at which this node heard the leader and has since applied everything that was
            committed then.
    """

    leads_since: float | None
    leader: str | None
    term: int
    applied: int
    up_to_date_at: float


class Port(Protocol):
    """The engine, as a participant may call it on the engine's thread."""

    state: State

    def submit(self, command: Command) -> None:
        """Submit *command* to the log at the next tick, once. It may be lost, and no error tells."""

    def propose_as(self, client: Incarnation) -> None:
        """Propose the app's requests in the name of this incarnation from now on."""

    def wake(self) -> None:
        """Tick soon."""


class Participant(Protocol):
    def formed(self, port: Port, membership: Membership) -> None:
        """The cluster is formed. Called once, before any entry is applied."""

    def applied(self, request: Request, outcome: Outcome, now: float) -> None:
        """A request was applied at *now*, with this *outcome*."""

    def restored(self, now: float) -> None:
        """The state was replaced at *now* by that of a snapshot. `applied` was not called for its entries."""

    def tick(self, now: float, status: RaftStatus) -> None:
        """Do what is due. Called after entries were applied, at the time of `next_at`, and at least each `IDLE_S`."""

    def next_at(self, now: float) -> float:
        """When `tick` must be called next, to be on time. *now* or earlier: something is due soon, at no known time."""

    async def stopped(self) -> None:
        """The engine stops and cannot renew a lease any more. Called once, and awaited."""
