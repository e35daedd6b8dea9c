"""
`Held`: one handle of a kind on the real event loop, without a cluster.

The handle, hold, lease and fence are the agent's; the test takes the place of the cluster. To be made on a running
loop.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.handles.handle import Handle
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.kind import Kind
from pydrm.agent.handles.services import GroupBudget
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.agent.reports.backoff import Backoff
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.core.state.records.resource import Resource
from pydrm.system.clock import SystemClock
from pydrm.testing.held_cluster import HeldCluster

__all__ = ["Held", "until"]


async def until(condition: Callable[[], bool], timeout_s: float = 10) -> None:
    """Return once *condition* is true; raises TimeoutError after *timeout_s* seconds."""
    async with asyncio.timeout(timeout_s):
        while not condition():  # noqa: ASYNC110 (whatever it is, it announces nothing)
            await asyncio.sleep(0.001)


class Held:
    """
    *resource*, held by node "a" as incarnation 3, under a lease without end.

    Args:
        cluster: Gives events to a kind that delivers events, and takes what the kind publishes. The resource is then
            held under the token and the incarnation that it has there.
        saves: Whether checkpoints are saved at once. Otherwise a handler that waits for that waits until `save`.

    Attributes:
        told: Each condition with its detail, as the cluster would have been told.
        checkpoint: The newest checkpoint, encoded. At the beginning it is the one that an earlier holder has saved.
        last_watermark_us: The watermark of an earlier holder's node that has died.
        raised: The watermarks that the handler has asked for, in seconds.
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
    ) -> None:
        token, incarnation = (cluster.token, cluster.incarnation) if cluster is not None else (token, 3)
        self.told: list[tuple[Condition, str]] = []
        self.fence = Fence()
        self.lease = Lease()
        self.lease.incarnation = incarnation
        self.lease.deadline = float("inf")
        clock = SystemClock()
        self.handle = Handle(
            (resource.id, 0),
            token,
            fence=self.fence,
            clock=clock,
            backoff=Backoff(random.Random(7), base_s=0.01, cap_s=0.05),
            checkpoints=self,
            give_up_after=0,
            on_change=lambda handle: self.told.append((handle.condition, handle.detail)),
            on_give_up=lambda handle: None,
        )
        self.checkpoint = checkpoint
        self.last_watermark_us = watermark_us
        self.raised: list[float] = []
        self.waiter: Waiter | None = None
        self._saves = saves
        self.hold = Hold(
            resource,
            token,
            "a",
            incarnation,
            lease=self.lease,
            fence=self.fence,
            clock=clock,
            owner=self.handle,
            ledger=cluster.access if cluster is not None else None,
            budget=budget,
        )
        self.task = asyncio.create_task(self.handle.run(kind, self.hold))
        self.handle.run_by(self.task)

    def newest(self, key: AssignmentKey, token: int) -> bytes | None:
        """Part of the handle's `CheckpointStore`."""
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
        """Part of the handle's `CheckpointStore`. The test decides whether the checkpoint is saved at once."""
        self.checkpoint = value
        if waiter is not None:
            self._have_wait(waiter)

    def watermark_us(self, key: AssignmentKey) -> int:
        """Part of the handle's `CheckpointStore`."""
        return self.last_watermark_us

    def raise_watermark(self, until_s: float, patience_s: float) -> Waiter:
        """Part of the handle's `CheckpointStore`."""
        self.raised.append(until_s)
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._have_wait(waiter)
        return waiter

    def _have_wait(self, waiter: Waiter) -> None:
        self.waiter = waiter
        if self._saves:
            self.save()

    def save(self) -> None:
        """Save what was noted, and all that will be noted later."""
        self._saves = True
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)

    def stop_saving(self) -> None:
        """Let handlers wait for their checkpoints until `save`."""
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
        """End the handle as the agent does when the resource goes to another node."""
        await self.handle.end(close_timeout_s)

    async def end_lease(self) -> None:
        """End the lease as the agent does: the deadline passes, the sockets are shut, then the handler is cancelled."""
        self.lease.deadline = 0.0
        self.hold.cut()
        self.handle.cut()
        await asyncio.wait({self.task})
