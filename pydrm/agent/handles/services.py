"""What a hold needs of its agent: where its reports, checkpoints, events and requests go."""

from __future__ import annotations

from typing import Protocol

import msgspec

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.events.deliveries import Deliveries
from pydrm.agent.events.publishing import Publishing
from pydrm.core.state.records.assignments import AssignmentKey, Condition


class CheckpointStore(Protocol):
    """Saves the checkpoints of all handles and the watermark of this node. The agent's `Checkpoints`."""

    def note(
        self,
        key: AssignmentKey,
        token: int,
        value: bytes,
        patience_s: float = 0.0,
        waiter: Waiter | None = None,
        *,
        parting: bool = False,
    ) -> None: ...

    def newest(self, key: AssignmentKey, token: int) -> bytes | None: ...

    def watermark_us(self, key: AssignmentKey) -> int: ...

    def raise_watermark(self, until_s: float, patience_s: float) -> Waiter: ...


class HoldOwner(Protocol):
    """Takes the reports and checkpoints of a handler from its hold. The agent's `Handle`."""

    @property
    def checkpoints(self) -> CheckpointStore: ...

    def report(self, condition: Condition, detail: str) -> None:
        """Report the condition of the resource to the cluster."""

    def note_checkpoint(self, value: bytes, patience_s: float, waiter: Waiter | None) -> None:
        """Have *value* saved; it may wait *patience_s* seconds for others. Resolve *waiter* when it is saved."""


class LedgerAccess(msgspec.Struct, frozen=True):
    """
    Gives a hold access to events: to deliver them, and to publish some.

    Attributes:
        deliveries: Claims deliveries, for kinds such as webhooks.
        publishing: Publishes events.
    """

    deliveries: Deliveries
    publishing: Publishing


class GroupBudget(Protocol):
    """The budget of a resource's group, as its hold needs it. The agent's `Gate`."""

    @property
    def limits(self) -> bool:
        """Whether the group has a budget or is held back."""

    async def may_request(self) -> None:
        """Return when one more request is within the budget."""

    @property
    def held_back(self) -> bool:
        """Whether the group is held back now: no handler may connect or send a request."""

    def hold_back(self, seconds: float | None, reason: str, *, spares_others: bool = False) -> float:
        """Hold the third party back for *seconds* on all nodes; see the agent's `Gate`."""

    def lost(self) -> None:
        """Note that the third party has lost a connection that was open."""

    def answered(self) -> None:
        """Note that the third party certainly works."""
