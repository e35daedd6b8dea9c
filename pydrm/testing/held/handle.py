"""
Run a single handle of a kind on the real event loop, without a cluster.

The handle, hold, lease and fence are the agent's real classes; the test plays the role of the cluster. `Held` must be
created on a running loop.
"""

import asyncio
import random
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.handles.app_code.leftovers import Leftovers
from pydrm.agent.handles.close.steps import CALLBACK_PART
from pydrm.agent.handles.handle import Handle
from pydrm.agent.handles.interface.context import HoldContext, HoldServices
from pydrm.agent.handles.interface.kind import Kind
from pydrm.agent.handles.parts.services import GroupBudget
from pydrm.agent.handles.status.handle_status import HandleServices
from pydrm.agent.lease.early_close import EarlyClose
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.blocking.functions import CallbackThreads
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.handler_feed import HandlerFeed
from pydrm.kinds.described import as_stored
from pydrm.manager.manager import ResourceManager, callbacks_of
from pydrm.system.backoff import Backoff
from pydrm.system.clock import SystemClock
from pydrm.system.tasks import create_lazy_task
from pydrm.testing.held.cluster import HeldCluster, discarding_store

__all__ = ["Held", "until"]

# A manager's `on_message` callbacks, or functions by name.
type AppCallbacks = ResourceManager | Mapping[str, Callable[[Any], object]]


async def until(condition: Callable[[], bool], timeout_s: float = 10) -> None:
    """Wait until *condition* is true. Raise TimeoutError after *timeout_s* seconds."""
    async with asyncio.timeout(timeout_s):
        while not condition():  # noqa: ASYNC110 (an arbitrary condition has no event to wait on)
            await asyncio.sleep(0.001)


def registry_of(callbacks: AppCallbacks | None) -> Callbacks:
    """Return the registry of a manager, or one in which the given functions have `on_error="retry"`."""
    if isinstance(callbacks, ResourceManager):
        return callbacks_of(callbacks)
    registry, threads = Callbacks(), CallbackThreads(1)
    for name, function in (callbacks or {}).items():
        registry.register(name, threads.as_async(function, "on_message"), "retry")
    return registry


class Held:
    """
    Holds *resource* as node "a", incarnation 3, with a lease that never expires.

    Args:
        cluster: Supplies events to a kind that delivers events, and receives the events that the kind publishes. Its
            fencing token and incarnation are used for the hold.
        saves: Whether checkpoints are saved immediately. If False, a handler that awaits one blocks until `save`.
        callbacks: For `Hold.deliverer`.
        leftovers: Finds what the handler leaves running.

    Attributes:
        told: Each condition and its detail, as they would have been reported to the cluster.
        checkpoint: The latest checkpoint, encoded. Initially the one saved by a previous holder.
        last_watermark_us: The watermark left by a previous holder whose node crashed.
        raised: The watermarks that the handler requested, in seconds.
        waiter: Resolved by `save`, for a handler that waits for a checkpoint or a watermark.
    """

    def __init__(
        self,
        kind: Kind,
        resource: Resource,
        token: int = 7,
        checkpoint: bytes | None = None,
        watermark_us: int = 0,
        budget: GroupBudget | None = None,
        cluster: HeldCluster | None = None,
        *,
        saves: bool = True,
        callbacks: AppCallbacks | None = None,
        leftovers: Leftovers | None = None,
    ) -> None:
        token, incarnation = (cluster.token, cluster.incarnation) if cluster is not None else (token, 3)
        self.told: list[tuple[Condition, str]] = []
        self._stall = ("", 0)
        self.fence = Fence()
        self.lease = Lease()
        self.lease.incarnation = incarnation
        self.lease.deadline = float("inf")
        clock, counts = SystemClock(), Counts()
        services = HandleServices(
            clock,
            self.fence,
            self,
            EarlyClose(self.lease, clock),
            leftovers or Leftovers(clock),
            self._record_change,
            new_feed=partial(HandlerFeed, registry_of(callbacks), counts),
            on_loss=counts.discarded,
        )
        backoff = Backoff(random.Random(7), base_s=0.01, cap_s=0.05)
        self.handle = Handle((resource.id, 0), token, services, backoff=backoff, give_up_after=0)
        self.checkpoint = checkpoint
        self.last_watermark_us = watermark_us
        self.raised: list[float] = []
        self.waiter: Waiter | None = None
        self._saves = saves
        event_store = cluster.access if cluster is not None else discarding_store()
        shared = HoldServices("a", self.lease, self.fence, clock, event_store)
        self.context = HoldContext(as_stored(resource), token, incarnation, shared, self.handle, budget=budget)
        self.hold = self.context.hold
        self._verdict = self.context.attempts.verdict
        self.task = create_lazy_task(self.handle.run(kind, self.context))
        self.handle.run_by(self.task)

    def _record_change(self, handle: Handle) -> None:
        # A stall or a verdict changes neither the condition nor the detail.
        before, self._stall = self._stall, (handle.stall, handle.stall_ms)
        status = (handle.condition, handle.detail)
        verdict, self._verdict = self._verdict, self.context.attempts.verdict
        is_verdict = verdict != self._verdict and status == (self.told or [(Condition.OPENING, "")])[-1]
        if before == self._stall and not is_verdict:
            self.told.append(status)

    def newest(self, key: AssignmentKey, token: int) -> bytes | None:
        """Return the latest checkpoint. Implements `CheckpointStore`."""
        return self.checkpoint

    def note(
        self,
        key: AssignmentKey,
        token: int,
        value: bytes,
        patience_s: float = 0.0,
        waiter: Waiter | None = None,
        *,
        parting: bool = False,
    ) -> None:
        """Record a checkpoint; the test controls when it is saved. Implements `CheckpointStore`."""
        self.checkpoint = value
        if waiter is not None:
            self._set_waiter(waiter)

    def not_final(self, token: int) -> None:
        """Do nothing, because no holder follows. Implements `CheckpointStore`."""

    def has_saved(self, key: AssignmentKey, token: int) -> bool:
        return self._saves

    def watermark_us(self, key: AssignmentKey) -> int:
        """Return the previous holder's watermark. Implements `CheckpointStore`."""
        return self.last_watermark_us

    def raise_watermark(self, until_s: float, patience_s: float) -> Waiter:
        """Record a request to raise the watermark. Implements `CheckpointStore`."""
        self.raised.append(until_s)
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._set_waiter(waiter)
        return waiter

    def _set_waiter(self, waiter: Waiter) -> None:
        self.waiter = waiter
        if self._saves:
            self.save()

    def save(self) -> None:
        """Save the pending checkpoint, and save later ones immediately."""
        self._saves = True
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)

    def stop_saving(self) -> None:
        """Block handlers that await a checkpoint until `save` is called."""
        self._saves = False

    @property
    def conditions(self) -> list[Condition]:
        return [condition for condition, _ in self.told]

    @property
    def is_open(self) -> bool:
        return self.handle.condition is Condition.OPEN

    async def until_open(self) -> None:
        await until(lambda: self.is_open)

    async def release(self, close_timeout_s: float = 5.0) -> None:
        """Close the handle as the agent does when the resource moves to another node."""
        await self.handle.end(close_timeout_s, hook_timeout_s=self.release_timeout_s(close_timeout_s))

    def release_timeout_s(self, close_timeout_s: float) -> float:
        """Return how long a release may take. As on a node, the time for `before_close` comes on top."""
        return close_timeout_s * (1 if self.context.connection.before_close is None else 1 + CALLBACK_PART)

    async def end_lease(self) -> None:
        """Expire the lease as the agent does: pass the deadline, shut down the sockets, then cancel the handler."""
        self.lease.deadline = 0.0
        self.context.disconnect()
        self.handle.force_close()
        await asyncio.wait({self.task})
