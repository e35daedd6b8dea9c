"""
`Dispatcher`: delivers the events of one subscription to its receiver, under one hold.

    Rule 1.  Before a request is sent, the delivery is claimed, and the claim is committed. Then the hold is checked
             again.
    Rule 2.  The result of a try is committed before the next try. With "at_most_once" an event is tried again only if
             its request certainly never left this node.
    Rule 3.  While the receiver fails, it gets one request at a time.
    Rule 4.  Cancelled while the hold is valid, the courier waits a little for requests that were sent. The next holder
             cannot know the results of those that it leaves behind.
    Rule 5.  Each request counts in the group's budget. The courier waits for the budget first, before it claims the
             delivery and takes one of the node's places for requests. So a waiting delivery can be dropped at any
             moment, and does not hold up others.
    Rule 6.  One request of each courier needs no such place. Otherwise a few slow receivers could take all places, and
             hold up the events of all others.
    Rule 7.  While the receiver cannot be reached, the subscription may be moved to another node, between two attempts.
             The next holder tries one waiting delivery at once, and the others if that one succeeds. These early
             attempts leave the retry schedule as it is.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
from collections.abc import AsyncIterator, Mapping

import attrs

from pydrm.agent.events.deliveries import DeliveryAccess
from pydrm.agent.handles.hold import Hold
from pydrm.core.commands.ledger import Verdict
from pydrm.core.decide.ledger import UNKNOWN
from pydrm.core.state.records.events import DeliveryState, Event
from pydrm.errors import Fenced
from pydrm.handlers.fields.route import DIRECT, Route
from pydrm.handlers.http.retry_after import OVERLOADED, asked_wait_s
from pydrm.handlers.webhook.poster import NotSent, OutcomeUnknown, Post, Poster, Reply
from pydrm.handlers.webhook.schedule import delay_s
from pydrm.handlers.webhook.subscription import WebhookSubscription, signature
from pydrm.system.clock import Clock, Random

LEAVE_TIMEOUT_S = 1.0
CONCURRENCY = 16
ASK_AGAIN_S = 0.5

# A gateway answers so while the receiver behind it cannot (Standard Webhooks 1.0, "Delivery success and failure").
_OVERLOADED = (502, 504, *OVERLOADED)
# How the reasons of failures begin that another node may not have. An allow list or a proxy responds with 403 or 407.
_NOT_REACHED = ("not sent", "no answer", UNKNOWN, "answered with HTTP status 403", "answered with HTTP status 407")
# After an attempt that timed out, the cluster gets this long to move the subscription before the next one begins.
_MOVE_S = 2.0
_GONE = 410
_SUCCESS = range(200, 300)


@attrs.frozen(repr=False)
class Envelope:
    """
    Attributes:
        keys: The keys that sign each request.
        headers: The headers of each request, besides those of Standard Webhooks.
        route: How the receiver is reached.
    """

    keys: tuple[bytes, ...]
    headers: Mapping[str, str]
    route: Route = DIRECT


@attrs.frozen
class _Outcome:
    """
    Attributes:
        verdict, reason, delay_s: The result for the ledger; the delay is that before the next try.
        failed: Whether the receiver counts as failing.
        hold_back_s: For how long the receiver asked not to get requests; 0 if it named no time, None if it did not ask.
        spares_others: Whether only this url may be meant.
        gone: Whether the receiver answered 410 Gone.
    """

    verdict: Verdict
    reason: str = ""
    delay_s: float = 0.0
    failed: bool = False
    hold_back_s: float | None = None
    spares_others: bool = False
    gone: bool = False


class Dispatcher:
    """Call `work` once."""

    def __init__(
        self,
        hold: Hold,
        subscription: WebhookSubscription,
        envelope: Envelope,
        access: DeliveryAccess,
        poster: Poster,
        *,
        room: asyncio.Semaphore,
        clock: Clock,
        random: Random,
    ) -> None:
        self._hold = hold
        self._subscription = subscription
        self._envelope = envelope
        self._access = access
        self._poster = poster
        self._room = room
        self._has_own_place = True
        self._clock = clock
        self._random = random
        self._queue: list[tuple[float, int]] = []  # (when, event); with `ordered` (event, event)
        self._at: dict[int, float] = {}  # event -> when; those that are queued
        self._not_before: dict[int, float] = {}
        self._under_way: dict[asyncio.Task[None], int] = {}
        self._unclaimed: set[int] = set()  # those of them that wait for the budget
        self._held_back_until = float("-inf")
        self._posting = 0
        self._stranded: list[int] = []  # events that are tried early once the receiver is reached (rule 7)
        self._early: set[int] = set()
        self._leaving = False
        self._failure: BaseException | None = None
        # The time for which the receiver has failed is in the checkpoint. It grows only while a holder tries.
        noted = hold.last_checkpoint
        self._failing_s = float(noted["failing_s"]) if isinstance(noted, dict) and "failing_s" in noted else 0.0
        self._failing_since = clock.now() - self._failing_s if self._failing_s else None

    async def work(self) -> None:
        """Deliver events until cancelled, or until a delivery fails with an error such as Fenced, which is raised."""
        try:
            self._take_over()
            while self._failure is None:
                for event in self._access.take():
                    self._note(event)
                self._begin_some()
                await self._wait()
            raise self._failure
        except asyncio.CancelledError:
            self._leaving = True
            for task, event in self._under_way.items():
                if event in self._unclaimed:
                    task.cancel()
            if self._under_way and self._hold.valid:
                await asyncio.wait(self._under_way, timeout=LEAVE_TIMEOUT_S)
            raise
        finally:
            for task in self._under_way:
                task.cancel()
            await asyncio.gather(*self._under_way, return_exceptions=True)

    def _take_over(self) -> None:
        """Queue the deliveries that exist. Report the resource as open, unless an attempt is about to show that."""
        unreached = []
        for event in sorted(self._access.take()):
            self._note(event)
            delivery = self._access.delivery(event)
            if event in self._at and delivery is not None and delivery.reason.startswith(_NOT_REACHED):
                unreached.append(event)
        self._hold.untested = True
        if unreached and self._access.was_given_up:
            self._failing_since = self._clock.now() - self._failing_s
            self._stranded = unreached[1:]
            self._hurry(unreached[:1])
        else:
            self._hold.ready()

    def _hurry(self, events: list[int]) -> None:
        """Have those of *events* tried at once that still wait."""
        now = self._clock.now()
        for event in events:
            if self._at.get(event, now) > now:
                self._early.add(event)
                self._put(event, now)

    # --- the next one ------------------------------------------------------------------------------------------------

    def _note(self, event: int) -> None:
        """Put *event* into the queue if it is due some time and not being delivered."""
        delivery = self._access.delivery(event)
        if delivery is None or delivery.state is DeliveryState.DEAD or event in self._under_way.values():
            return
        self._put(event, max(self._access.due_at(delivery), self._not_before.pop(event, float("-inf"))))

    def _put(self, event: int, at: float) -> None:
        """Queue *event* for the time *at*, in place of an earlier time."""
        if self._at.get(event) != at:
            queued = event in self._at
            self._at[event] = at
            if not (queued and self._subscription.ordered):
                heapq.heappush(self._queue, (float(event) if self._subscription.ordered else at, event))

    def _next(self) -> tuple[float, int] | None:
        """Return the next event and when it is due, as (when, event); None if the queue is empty."""
        while self._queue:
            place, event = self._queue[0]
            at = self._at.get(event)
            if at is not None and (self._subscription.ordered or place == at):
                return max(at, self._held_back_until), event
            heapq.heappop(self._queue)  # the event was queued again for another time
        return None

    @property
    def _most(self) -> int:
        """How many deliveries may run at once."""
        alone = self._subscription.ordered or self._failing_since is not None or self._room.locked()
        return 1 if alone else CONCURRENCY

    def _begin_some(self) -> None:
        while len(self._under_way) < self._most:
            following = self._next()
            if following is None or following[0] > self._clock.now():
                return
            heapq.heappop(self._queue)
            event = following[1]
            del self._at[event]
            task = asyncio.create_task(self._deliver(event), name=f"pydrm deliver {self._hold.resource.id}")
            self._under_way[task] = event
            task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        event = self._under_way.pop(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failure = self._failure or error
        elif not task.cancelled():
            # `_note` ignored news of this event while it was being delivered.
            self._note(event)
        self._access.news.set()

    async def _wait(self) -> None:
        """Return when there is news, or when the next event is due."""
        following = self._next() if len(self._under_way) < self._most else None
        timeout_s = max(following[0] - self._clock.now(), 0.0) if following is not None else None
        try:
            async with asyncio.timeout(timeout_s):
                await self._access.news.wait()
        except TimeoutError:
            pass

    # --- one delivery ------------------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def _place(self) -> AsyncIterator[None]:
        """Take one of the node's places for requests, or the one that this courier has for itself (rule 6)."""
        if self._has_own_place:
            self._has_own_place = False
            try:
                yield
            finally:
                self._has_own_place = True
        else:
            async with self._room:
                yield

    async def _deliver(self, event: int) -> None:
        """Claim *event*, send it and settle it."""
        self._unclaimed.add(event)
        try:
            await self._hold.may_request()
        finally:
            self._unclaimed.remove(event)
        async with self._place():
            delivery = self._access.delivery(event)
            if self._leaving or delivery is None or delivery.state is DeliveryState.DEAD:
                return
            attempt, due_at = delivery.attempt + 1, self._access.due_at(delivery)
            early = event in self._early and due_at > self._clock.now()
            self._early.discard(event)
            if not await self._access.claim(event, attempt, once=self._subscription.once):
                # This node must release the resource, or another holder has claimed it: with `overlap` there are two
                # for a moment.
                self._not_before[event] = self._clock.now() + ASK_AGAIN_S
                return
            content = self._access.event(event)
            assert content is not None, "a delivery that is claimed has its event"
            if self._leaving or not self._hold.valid:
                # Rule 1. Nothing was sent, so the event can be tried again.
                await self._access.settle(event, attempt, Verdict.AGAIN)
                return
            began = self._clock.now()
            self._posting += 1
            self._hold.stays = True
            try:
                outcome = await self._post(content, attempt - delivery.series - early)
            finally:
                self._posting -= 1
            self._learn(outcome, began)
            delay_s = max(due_at - self._clock.now(), 0.0) if early else outcome.delay_s
            await self._access.settle(
                event, attempt, outcome.verdict, delay_s=delay_s, reason=outcome.reason, early=early
            )
            if outcome.failed:
                await self._disable_if_due(outcome)

    async def _post(self, event: Event, tries: int) -> _Outcome:
        """Send *event* once; this is try number *tries*. Raises Fenced if the hold was over before."""
        timestamp = int(self._clock.wall())
        headers = {
            **self._envelope.headers,
            "Content-Type": event.content_type,
            "webhook-id": event.id,
            "webhook-timestamp": str(timestamp),
            "webhook-signature": signature(self._envelope.keys, event.id, timestamp, event.payload),
        }
        once = self._subscription.once
        post = Post(
            self._subscription.url,
            headers,
            event.payload,
            timeout_s=self._subscription.timeout_s,
            allowed=self._subscription.allowed,
            fresh=once,
            route=self._envelope.route,
        )
        try:
            reply = await self._poster.post(self._hold, post)
        except NotSent as error:
            if not self._hold.valid:
                raise Fenced(str(error)) from error
            outcome = self._again(tries, f"not sent: {error}")
            return self._heeding(outcome, error.by_proxy) if error.by_proxy is not None else outcome
        except OutcomeUnknown as error:
            if once:
                return _Outcome(Verdict.DEAD, f"{UNKNOWN}: {error}", failed=True)
            return self._again(tries, f"no answer: {error}")
        if reply.status in _SUCCESS:
            return _Outcome(Verdict.DELIVERED)
        reason = f"answered with HTTP status {reply.status}"
        if reply.status == _GONE:
            return _Outcome(Verdict.DEAD, reason, failed=True, gone=True)
        return self._heeding(_Outcome(Verdict.DEAD, reason, failed=True) if once else self._again(tries, reason), reply)

    def _heeding(self, outcome: _Outcome, refusal: Reply) -> _Outcome:
        """Return *outcome* with the time for which the sender of *refusal* wants to be left alone."""
        hold_back_s = asked_wait_s(refusal.status, lambda name: refusal.headers.get(name, ""), wall=self._clock.wall())
        if hold_back_s is None and refusal.status in _OVERLOADED:
            hold_back_s = 0.0
        return attrs.evolve(outcome, hold_back_s=hold_back_s, spares_others=refusal.status in _OVERLOADED)

    def _again(self, tries: int, reason: str) -> _Outcome:
        """Return an outcome that tries again after a delay, or gives the event up after the last try."""
        after_s = delay_s(tries, self._random.random())
        if after_s is None:
            return _Outcome(Verdict.DEAD, f"{reason}, in the last of {tries} tries", failed=True)
        return _Outcome(Verdict.AGAIN, reason, delay_s=after_s, failed=True)

    # --- the receiver's health ---------------------------------------------------------------------------------------

    def _learn(self, outcome: _Outcome, began: float) -> None:
        """
        Update the health of the receiver, after an attempt that started at *began*.

        Called before the result is committed, so that no other delivery begins meanwhile at a receiver that fails.
        """
        now = self._clock.now()
        hold_back_s = outcome.hold_back_s
        if hold_back_s:
            self._hold.hold_back(hold_back_s, outcome.reason)
        elif hold_back_s is not None:
            hold_back_s = self._hold.refused(outcome.reason, spares_others=outcome.spares_others)
        self._held_back_until = max(self._held_back_until, now + (hold_back_s or 0.0))
        if outcome.failed:
            if self._failing_since is None:
                self._failing_since = now
            unreached = outcome.reason.startswith(_NOT_REACHED) and hold_back_s is None
            if unreached and now - began > LEAVE_TIMEOUT_S:
                self._held_back_until = max(self._held_back_until, now + min(now - began, _MOVE_S))
            self._hold.stays = not unreached or self._posting > 0
            self._hold.retrying(outcome.reason)
            return
        self._hold.untested = False
        stranded, self._stranded = self._stranded, []
        self._hurry(stranded)
        if self._failing_since is not None:
            self._failing_since = None
            self._hold.note_checkpoint({"failing_s": 0})
            self._hold.ready()

    async def _disable_if_due(self, outcome: _Outcome) -> None:
        """Pause the subscription if the receiver is gone or has failed for too long; else save for how long it has."""
        if self._failing_since is None:
            return
        failing_s = self._clock.now() - self._failing_since
        if outcome.gone or failing_s >= self._subscription.disable_after_s:
            why = outcome.reason if outcome.gone else f"failing for {failing_s:.0f} s, {outcome.reason}"
            # After it is resumed, the time is counted from 0.
            self._hold.note_checkpoint({"failing_s": 0})
            await self._access.pause(f"disabled: {why}")
        else:
            self._hold.note_checkpoint({"failing_s": round(failing_s, 1)})
