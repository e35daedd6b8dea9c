"""
A simulated webhook receiver that accounts for every acknowledged event.

For each of its webhooks, an event is accepted by the receiver, still in the event store, discarded by the app, or
counted and logged as dropped. `Order` and `Repeats` check the requests.

A request that has been sent arrives even if the sending process dies. A response arrives only if that process is still
running.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.core.state.records.events import DeliveryState
from pydrm.core.state.state import State
from pydrm.engine import resource_of
from pydrm.handlers.http.response import RequestFailed
from pydrm.handlers.webhook.poster import Post, Reply
from pydrm.testing.simulation.order import Order
from pydrm.testing.simulation.repeats import Repeats
from pydrm.testing.simulation.third_party import CallLater, Host, SimThirdParty
from pydrm.text.wording import reworded

__all__ = ["SimPoster", "SimReceiver"]

_LATENCY_S = 0.004

Key = tuple[str, str]  # (subscription, webhook-id)


@attrs.frozen
class Promise:
    """
    The delivery guarantees of a webhook.

    Attributes:
        once: No event is delivered twice.
        ordered: Events are delivered one at a time, in publication order.
    """

    once: bool
    ordered: bool


class SimReceiver:
    """
    Receives webhook requests, with fault injection.

    Attributes:
        refuses: Every connection attempt fails.
        fails: Records the event but responds with 500.
        silent: Does not respond.
        down: The webhooks whose requests get a 500.
        rejects: The status with which the receiver of a webhook rejects every request, such as 301 or 410.
        response_delay_s: How long the receiver takes to respond.
        discarded: The deliveries that the app has asked to discard.
        replayed: How often the app has asked to replay each delivery, which lets it arrive again.
        may_drop: Whether a full event store is expected. If not, no count excuses a missing event.
        warnings: The event store's warnings from all nodes; None if they aren't recorded.
        arrived: How many times each event arrived.
        violations: A description of each invariant violation.
    """

    def __init__(
        self,
        now: Callable[[], float],
        trace: Callable[[str], None],
        *,
        call_later: CallLater,
        random: Callable[[], float],
        states: Callable[[], Iterable[State]],
        drain_timeout_s: float,
    ) -> None:
        self.refuses = False
        self.fails = False
        self.silent = False
        self.down: set[str] = set()
        self.rejects: dict[str, int] = {}
        self.response_delay_s = 0.0
        self.discarded: set[Key] = set()
        self.replayed: Counter[Key] = Counter()
        self.may_drop = True
        self.warnings: list[str] | None = None
        self._accepted: set[Key] = set()
        self.arrived: Counter[Key] = Counter()
        self.violations: list[str] = []
        self._promised: dict[Key, bool] = {}  # -> whether it may become a dead letter
        self._now = now
        self._trace = trace
        self._call_later = call_later
        self._order = Order(states)
        self._repeats = Repeats(now, states, drain_timeout_s)
        self.random = random

    def works(self) -> None:
        self.refuses = self.fails = self.silent = False

    def promised(self, subscriptions: Iterable[tuple[str, bool]], id: str) -> None:
        """
        Record that an event was acknowledged, and which webhooks existed before it was published.

        Args:
            subscriptions: The id of each webhook, and whether its deliveries may become dead letters.
        """
        self._promised.update(((name, id), once) for name, once in subscriptions)

    def sent(self, host: Host, key: Key, promise: Promise, answer: Callable[[int], None]) -> None:
        """Accept a request sent by *host*."""
        if promise.ordered:
            self._violate(self._order.problem(*key))

        def arrive() -> None:
            self.arrived[key] += 1
            self._trace(f"{host.name} posts {key[1]} to {key[0]}")
            if promise.once and self.arrived[key] > 1 + self.replayed[key]:
                self._violate(f"{key[1]} was posted to {key[0]} {self.arrived[key]} times")
            if self.silent:
                return
            status = 500 if self.fails or key[0] in self.down else self.rejects.get(key[0], 204)
            if status == 204:
                self._accepted.add(key)
                self._order.accepted(*key)
            self._call_later(self.response_delay_s + _LATENCY_S * self.random(), lambda: answer(status))

        self._call_later(_LATENCY_S * self.random(), arrive)

    def _violate(self, problem: str) -> None:
        if problem:
            self.violations.append(f"{self._now():.4f} {problem}")
            self._trace(f"VIOLATION {problem}")

    def problems(self, states: Iterable[State]) -> list[str]:
        """Return the violations, including lost events according to the event stores. Call this after settling."""
        found = list(self.violations)
        for state in states:
            ids = {event.number: event.id for event in state.event_store.events.values()}
            there = {(d.resource, ids[d.event]): d for d in state.event_store.deliveries()}
            missing: dict[str, list[str]] = {}
            for key, once in self._promised.items():
                delivery = there.get(key)
                if delivery is None and key not in self._accepted and key not in self.discarded:
                    missing.setdefault(key[0], []).append(key[1])
                if delivery is not None and not once and delivery.state.value == DeliveryState.DEAD.value:
                    found.append(f"{key[1]} is a dead letter of {key[0]}: {reworded(delivery.reason)}")
            found += filter(None, (self._unaccounted(state, webhook, lost) for webhook, lost in missing.items()))
        return found

    def _unaccounted(self, state: State, webhook: str, lost: list[str]) -> str:
        """Return a violation unless the *lost* events were counted and logged."""
        if not self.may_drop:
            return f"{webhook} has lost {len(lost)} events, although nothing may be dropped: {', '.join(lost)}"
        dropped = state.event_store.dropped(webhook)
        if len(lost) > dropped:
            return f"{webhook} has lost {len(lost)} events, but only {dropped} count as dropped: {', '.join(lost)}"
        # A warning names only the first few webhooks.
        if self.warnings is not None and not any(
            repr(webhook) in one or "more webhooks" in one for one in self.warnings
        ):
            return f"{dropped} deliveries of {webhook} were dropped without a warning"
        return ""

    def unsettled(self, state: State) -> str:
        """Describe a delivery that is still in progress, or return "" if there is none."""
        waiting = {d.resource for d in state.event_store.deliveries() if d.delay_ms > 0}
        for delivery in state.event_store.deliveries():
            ordered = resource_of(state.records[delivery.resource].definition).get("ordered")
            if ordered and delivery.resource in waiting and delivery.state.value == DeliveryState.DUE.value:
                continue  # It is waiting for an earlier event that will be retried later.
            waits = delivery.state.value == DeliveryState.DUE.value and delivery.delay_ms > 0
            if delivery.state.value != DeliveryState.DEAD.value and not waits:
                return f"event {delivery.event} is {delivery.state.value} at {delivery.resource}"
        return ""


@attrs.define(slots=False)
class SimPoster:
    """Sends the requests of one host to the receiver."""

    receiver: SimReceiver
    host: Host
    outside: SimThirdParty | None = None

    async def post(self, context: HoldContext, post: Post) -> Reply:
        receiver = self.receiver
        await asyncio.sleep(_LATENCY_S * receiver.random())
        if self.outside is not None:
            try:
                await self.outside.leave(self.host, post.timeout_s)
            except ConnectionError as error:
                context.attempts.connecting(partial(self.outside.leave, self.host))
                raise RequestFailed(str(error), sent=False) from None
        if receiver.refuses:
            raise RequestFailed("the receiver refused the connection", sent=False)
        if not context.lease.valid:
            raise RequestFailed("the hold is no longer valid", sent=False)
        replied: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def response(status: int) -> None:
            replied.get_loop().call_soon_threadsafe(_resolve, replied, status)

        key = (post.url.rpartition("/")[2], post.headers["webhook-id"])
        promise = Promise(once=post.fresh, ordered=bool(context.resource.get("ordered")))
        # The hold, because the nodes of earlier releases share this receiver, and have no context.
        request, problem = receiver._repeats.sent(context.hold, key[1])
        receiver._violate(problem)
        receiver.sent(self.host, key, promise, response)
        try:
            async with asyncio.timeout(post.timeout_s):
                status = await replied
        except TimeoutError:
            receiver._repeats.failed(request)
            raise RequestFailed(f"no response within {post.timeout_s:g} s", sent=True) from None
        if 200 <= status < 300:
            receiver._repeats.succeeded(request)
        else:
            receiver._repeats.failed(request)
        return Reply(status, {"Location": "https://receiver.example/moved"} if 300 <= status < 400 else {})

    async def close(self) -> None:
        """Do nothing: there are no connections to close."""


def _resolve(replied: asyncio.Future[int], status: int) -> None:
    if not replied.done():
        replied.set_result(status)
