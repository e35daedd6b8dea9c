"""
`Deliveries`: this node's claims and results of webhook deliveries; and `DeliveryAccess`, one subscription's access to
them.

The engine's thread names deliveries that are due. Claims and results go into the log, those of all subscriptions
together. The kind chooses the next delivery, and judges the response. All of this runs on the app's loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from pydrm.agent.cluster import ANSWER_TIMEOUT_S, Cluster, Proposer
from pydrm.agent.events.due import DueDeliveries
from pydrm.agent.reports.backoff import Backoff
from pydrm.agent.reports.report_queue import fitting
from pydrm.agent.reports.truncation import shown
from pydrm.core.commands.ledger import Claim, ClaimDeliveries, SettleDeliveries, Settlement, Verdict
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import PauseResources
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.answers import Done
from pydrm.core.state.records.events import Delivery, DeliveryState, Event
from pydrm.errors import DrmError, Fenced, Unavailable
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.deliveries")

# How many commands of one sort may be under way. Items that come meanwhile go together in the next one.
PROPOSALS_MAX = 4

_OVER = "the incarnation that proposed this is over"

T = TypeVar("T")


class Deliveries:
    """
    Args:
        incarnation: Returns this node's incarnation.
    """

    def __init__(
        self,
        node: str,
        incarnation: Callable[[], int],
        cluster: Cluster,
        watch: DueDeliveries,
        *,
        clock: Clock,
        backoff: Callable[[], Backoff],
    ) -> None:
        self.node = node
        self.incarnation = incarnation
        self.cluster = cluster
        self.watch = watch
        self._accesses: dict[str, list[DeliveryAccess]] = {}

        def claims(items: tuple[Claim, ...]) -> Command:
            return ClaimDeliveries(node, incarnation(), items)

        def settlements(items: tuple[Settlement, ...]) -> Command:
            return SettleDeliveries(node, incarnation(), items)

        self.claims: _Batcher[Claim] = _Batcher(cluster, claims, clock=clock, backoff=backoff)
        self.settlements: _Batcher[Settlement] = _Batcher(cluster, settlements, clock=clock, backoff=backoff)

    def access(self, resource: str, token: int) -> DeliveryAccess:
        """Open the access to the deliveries of *resource*, held here under *token*. Close it when the hold ends."""
        access = DeliveryAccess(self, resource, token)
        # Watch before listing the deliveries that exist, so that none is missed in between.
        self._accesses.setdefault(resource, []).append(access)
        self.watch.watched[resource] = len(self._accesses[resource])
        access.notify(self.cluster.state.ledger.of(resource))
        return access

    def notify(self, news: Iterable[Delivery]) -> None:
        """Pass deliveries that are due, or will be, to their subscriptions."""
        for delivery in news:
            for access in self._accesses.get(delivery.resource, ()):
                access.notify((delivery,))

    async def run(self) -> None:
        """Propose claims and results until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.claims.run(), name="pydrm claims")
            tasks.create_task(self.settlements.run(), name="pydrm results")

    def clear(self) -> None:
        """Fail all claims and results that wait: their incarnation is over."""
        self.claims.clear()
        self.settlements.clear()

    def close(self, access: DeliveryAccess) -> None:
        """Take *access* off the list. Idempotent."""
        accesses = self._accesses.get(access.resource, [])
        if access in accesses:
            accesses.remove(access)
            if not accesses:
                del self._accesses[access.resource]
                del self.watch.watched[access.resource]


class DeliveryAccess:
    """
    One subscription's access to its deliveries, under one token.

    Attributes:
        news: Set while `take` has something to return.
    """

    def __init__(self, deliveries: Deliveries, resource: str, token: int) -> None:
        self.resource = resource
        self.news = asyncio.Event()
        self._deliveries = deliveries
        self._token = token
        self._incarnation = deliveries.incarnation()
        self._news: dict[int, None] = {}

    def notify(self, deliveries: Iterable[Delivery]) -> None:
        """Add *deliveries* to what `take` returns."""
        self._news.update((delivery.event, None) for delivery in deliveries)
        if self._news:
            self.news.set()

    def take(self) -> list[int]:
        """
        Return the numbers of events that `notify` has named since the last call.

        Their deliveries are due, or will be. The state has the details.
        """
        self.news.clear()
        told, self._news = self._news, {}
        return list(told)

    def delivery(self, event: int) -> Delivery | None:
        """Return the delivery of *event* as this node knows it now."""
        return self._deliveries.cluster.state.ledger.delivery(self.resource, event)

    def event(self, number: int) -> Event | None:
        """Return event *number*, if the state still has it."""
        return self._deliveries.cluster.state.ledger.events.get(number)

    def due_at(self, delivery: Delivery) -> float:
        """Return when to try *delivery*, in seconds of the node's clock."""
        return self._deliveries.watch.due_at(delivery)

    @property
    def was_given_up(self) -> bool:
        """Whether a node has given the subscription up lately, and attempts may be made early."""
        state = self._deliveries.cluster.state
        assignment = state.assignments.get((self.resource, 0))
        return assignment is not None and bool(assignment.failed) and in_force(state.settings, 3)

    async def claim(self, event: int, attempt: int, *, once: bool) -> bool:
        """
        Claim a delivery for one attempt; return whether this holder has it. If so, send it and call `settle`.

        Returns when the claim is applied. *once* allows no second attempt if this holder dies.

        Raises:
            DrmError: This node stops, or its incarnation is over. The delivery may be claimed or not.
        """
        await self._deliveries.claims.put(Claim(self.resource, 0, self._token, event, attempt, once))
        delivery = self.delivery(event)
        return delivery is not None and delivery.state is DeliveryState.CLAIMED and self._is_mine(delivery, attempt)

    async def settle(
        self, event: int, attempt: int, verdict: Verdict, *, delay_s: float = 0.0, reason: str = "", early: bool = False
    ) -> None:
        """
        Record the result of a claimed attempt; return when it is applied.

        Raises:
            DrmError: This node stops, or its incarnation is over. The claim may be left open.
        """
        settlement = Settlement(
            self.resource, self._token, event, attempt, verdict, round(delay_s * 1000), shown(reason), early
        )
        await self._deliveries.settlements.put(settlement)

    async def pause(self, reason: str) -> None:
        """
        Pause the subscription, which ends this hold.

        Raises:
            DrmError: No answer; the subscription may be paused or not.
        """
        pause = PauseResources((self.resource,), shown(reason))
        await self._deliveries.cluster.propose(pause, timeout=ANSWER_TIMEOUT_S)

    def close(self) -> None:
        """End the access. Idempotent."""
        self._deliveries.close(self)

    def _is_mine(self, delivery: Delivery, attempt: int) -> bool:
        mine = (self._deliveries.node, self._incarnation, self._token, attempt)
        return (delivery.node, delivery.incarnation, delivery.token, delivery.attempt) == mine


class _Batcher(Generic[T]):
    """Proposes items of many callers together, and repeats a command until the cluster has answered it."""

    def __init__(
        self,
        proposer: Proposer,
        command: Callable[[tuple[T, ...]], Command],
        *,
        clock: Clock,
        backoff: Callable[[], Backoff],
    ) -> None:
        self._proposer = proposer
        self._command = command
        self._clock = clock
        self._backoff = backoff
        self._waiting: dict[asyncio.Future[None], T] = {}
        self._any = asyncio.Event()
        self._life = 0

    async def put(self, item: T) -> None:
        """
        Have *item* proposed; return when its command is applied on this node.

        Raises:
            Fenced: The command was refused, or this node's incarnation is over.
            DrmError: This node stops; the command may still take effect.
        """
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[done] = item
        self._any.set()
        try:
            await done
        finally:
            # The caller is gone. An item that is under way stays under way.
            self._waiting.pop(done, None)

    def clear(self) -> None:
        """Fail all callers: their incarnation is over."""
        self._life += 1
        waiting, self._waiting = self._waiting, {}
        _fail(waiting, Fenced(_OVER))

    async def run(self) -> None:
        """Propose items until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            free = asyncio.Semaphore(PROPOSALS_MAX)
            while True:
                await free.acquire()
                while not self._waiting:
                    self._any.clear()
                    await self._any.wait()
                # As many as fit into one command.
                batch = dict(zip(self._waiting, fitting(self._waiting.values()), strict=False))
                for done in batch:
                    del self._waiting[done]
                task = tasks.create_task(self._propose(batch))
                task.add_done_callback(lambda _: free.release())

    async def _propose(self, batch: dict[asyncio.Future[None], T]) -> None:
        command = self._command(tuple(batch.values()))
        life, backoff = self._life, self._backoff()
        while life == self._life:
            try:
                answer = await self._proposer.propose(command, timeout=ANSWER_TIMEOUT_S)
            except Unavailable as error:
                # If the node was stopped, this task is cancelled soon.
                if not error.stopped:
                    logger.warning(
                        "%s got no answer, and is proposed again: %s",
                        type(command).__name__,
                        error,
                        extra=event("request.unanswered"),
                    )
                await self._clock.sleep(backoff.next_s())
                continue
            except DrmError as error:
                _fail(batch, error)
                return
            if not isinstance(answer, Done):
                _fail(batch, Fenced(f"{type(command).__name__} was refused: {answer.detail or answer.reason.value}"))
                return
            for done in batch:
                if not done.done():
                    done.set_result(None)
            return
        _fail(batch, Fenced(_OVER))


def _fail(batch: Iterable[asyncio.Future[None]], error: DrmError) -> None:
    for done in batch:
        if not done.done():
            done.set_exception(error)
