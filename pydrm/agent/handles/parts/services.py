"""The interfaces through which a hold reaches the agent, for reports, checkpoints, events and budgets."""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

import msgspec

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.events.deliveries import Deliveries
from pydrm.agent.events.publishing import Publishing
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.work.feed import Deliver
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.core.state.records.failures import Scope


class CheckpointStore(Protocol):
    """Saves the checkpoints of all handles and this node's watermark. Implemented by `Checkpoints`."""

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

    def not_final(self, token: int) -> None: ...

    def newest(self, key: AssignmentKey, token: int) -> bytes | None: ...

    def has_saved(self, key: AssignmentKey, token: int) -> bool: ...

    def watermark_us(self, key: AssignmentKey) -> int: ...

    def raise_watermark(self, until_s: float, patience_s: float) -> Waiter: ...


class HoldOwner(Protocol):
    """Receives a handler's reports and checkpoints from its hold. Implemented by `Handle`."""

    @property
    def checkpoints(self) -> CheckpointStore: ...

    def report(self, condition: Condition, detail: str) -> None:
        """Report the condition of the resource to the cluster."""

    def stalled(self, detail: str, delay_s: float) -> None:
        """Report that the handler retries something in *delay_s* seconds, or with "" that it no longer does."""

    def explain(self, attempt: FailedAttempt | None) -> None:
        """Record the failure that is reported next, or with None that the third party has accepted a request."""

    def record_work(self, scopes: Iterable[Scope]) -> None:
        """Record that work was done, which ends the failures in *scopes*."""

    def record_failure(self, attempt: FailedAttempt, ago_s: float = 0.0) -> None:
        """Record an attempt that began to fail *ago_s* seconds ago, without changing the condition."""

    def waiting(self, key: object, text: str) -> None:
        """Show *text* in the detail, until this is called with the same *key* and an empty text."""

    def note_checkpoint(self, value: bytes, patience_s: float, waiter: Waiter | None) -> None:
        """Save *value*, batching it with others for up to *patience_s* seconds. Resolve *waiter* once it is saved."""

    def note_loss(self, context: Any, detail: str, count: int) -> None:
        """See `Hold.note_loss`."""

    def deliverer(self, name: str | Callable[..., object], redelivered: bool) -> Deliver:
        """See `Hold.deliverer`."""


class EventStoreAccess(msgspec.Struct, frozen=True):
    """
    Lets a hold deliver and publish events.

    Attributes:
        deliveries: Claims deliveries, for kinds such as webhooks.
        publishing: Publishes events.
    """

    deliveries: Deliveries
    publishing: Publishing


class GroupBudget(Protocol):
    """The budget of a resource's group, as seen by its hold. Implemented by `Gate`."""

    @property
    def limits(self) -> bool:
        """Whether the group has a budget or is in a cooldown."""

    async def may_request(self) -> None:
        """Wait until the budget allows another request."""

    @property
    def in_cooldown(self) -> bool:
        """Whether the group is in a cooldown, during which no handler may connect or send requests."""

    @property
    def last_cooldown_s(self) -> float:
        """The duration of the last cooldown, if nothing has worked since it ended; otherwise 0."""

    @property
    def named_delay_s(self) -> float:
        """How much is left of the cooldowns that a server may have asked for."""

    def take_request(self) -> bool:
        """Count a request against the budget if that needs no wait, and return whether it did. Ignores cooldowns."""

    def start_cooldown(self, seconds: float | None, reason: str, *, spares_others: bool = False) -> float:
        """Start a cooldown of *seconds* for the third party on all nodes; see `Gate.start_cooldown`."""

    def lost(self) -> None:
        """Record that the third party dropped an open connection."""

    def record_healthy(self) -> None:
        """Record that the third party is known to be healthy."""

    def succeeded(self) -> None:
        """Record that the third party accepted a request."""

    def worked(self, begun_at: float) -> None:
        """Record that a request or a connection that began at *begun_at* has done its work."""
