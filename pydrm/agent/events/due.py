"""
Tracks when each webhook delivery is due, on this node's clock. Sans I/O.

Every node measures a delay from the moment it applied the change, so the next holder of a subscription already knows
the due time and doesn't restart the delay. After a restart, `resume` subtracts the elapsed time. The engine's thread
writes; `due_at` and `watched` are used by the application's event loop.
"""

from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import Change
from pydrm.core.state.event_store_changes import DeliveryChanged, DeliveryDropped, SubscriptionEnded
from pydrm.core.state.records.events import Delivery, DeliveryState
from pydrm.core.state.state import State


class DueDeliveries:
    """
    Attributes:
        watched: The subscriptions whose deliveries `news` returns, and how many readers each has. Written by the app's
            loop.
    """

    def __init__(self) -> None:
        self.watched: dict[str, int] = {}
        # resource -> event -> (the attempt before the delay, the end of the delay)
        self._due_at: dict[str, dict[int, tuple[int, float]]] = {}
        self._news: list[Delivery] = []

    def due_at(self, delivery: Delivery) -> float:
        """Return when *delivery* is due on the node's clock, or -inf if it has no delay. Thread-safe."""
        attempt, at = self._due_at.get(delivery.resource, {}).get(delivery.event, (-1, 0.0))
        return at if attempt == delivery.attempt else float("-inf")

    def record(self, change: Change, now: float) -> None:
        """Process a change applied at *now*. Only delivery changes are relevant."""
        match change:
            case DeliveryChanged(delivery=delivery):
                self._record_delivery(delivery, now)
            case DeliveryDropped(resource=resource, event=event):
                if resource in self.watched and event in self._due_at.get(resource, ()):
                    # Its holder is waiting for the retry, and an ordered subscription can continue now.
                    self._news.append(Delivery(resource, event))
                self._drop_delay(resource, event)
            case SubscriptionEnded(resource=resource):
                self._due_at.pop(resource, None)

    def restored(self, state: State, now: float) -> None:
        """Load *state*, restored from a snapshot at *now*. Known delays keep their deadlines."""
        before, self._due_at = self._due_at, {}
        for delivery in state.event_store.deliveries():
            self._record_delivery(delivery, now)
            old = before.get(delivery.resource, {}).get(delivery.event)
            if old is not None and old[0] == delivery.attempt and delivery.delay_ms:
                self._due_at[delivery.resource][delivery.event] = old

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Subtract the elapsed time from each delay; see `TimerRecovery`."""
        for resource, delays in self._due_at.items():
            for event, (attempt, at) in delays.items():
                delivery = state.event_store.delivery(resource, event)
                assert delivery is not None
                rest_s = max(delivery.delay_ms / 1000 - ages.age_s(delivery.number), 0.0)
                if now + rest_s < at:
                    delays[event] = (attempt, now + rest_s)
                    if resource in self.watched:
                        self._news.append(delivery)

    def news(self) -> list[Delivery]:
        """Return the deliveries of watched subscriptions whose due time was set or cancelled since the last call."""
        news, self._news = self._news, []
        return news

    def _record_delivery(self, delivery: Delivery, now: float) -> None:
        if delivery.state is DeliveryState.DUE and delivery.delay_ms:
            delays = self._due_at.setdefault(delivery.resource, {})
            delays[delivery.event] = (delivery.attempt, now + delivery.delay_ms / 1000)
        else:
            self._drop_delay(*delivery.key)
        if delivery.state is DeliveryState.DUE and delivery.resource in self.watched:
            self._news.append(delivery)

    def _drop_delay(self, resource: str, event: int) -> None:
        delays = self._due_at.get(resource)
        if delays is not None and delays.pop(event, None) is not None and not delays:
            del self._due_at[resource]
