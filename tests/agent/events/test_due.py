"""`DueDeliveries`: when a delivery is due by the local clock, and which ones trigger a notification."""

from pydrm.agent.events.due import DueDeliveries
from pydrm.core.state.event_store_changes import DeliveryChanged, DeliveryDropped, SubscriptionEnded
from pydrm.core.state.records.events import Delivery, Event
from pydrm.core.state.state import State


def waiting(attempt: int = 1, event: int = 7, delay_ms: int = 5000) -> Delivery:
    return Delivery("hook", event, attempt=attempt, delay_ms=delay_ms)


def test_a_wait_is_counted_from_when_this_node_applied_it() -> None:
    """Whether or not this node holds the subscription."""
    watch = DueDeliveries()
    watch.record(DeliveryChanged(waiting()), now=100.0)

    assert watch.due_at(waiting()) == 105.0
    assert watch.due_at(Delivery("hook", 8)) == watch.due_at(waiting(attempt=2)) == float("-inf")


def test_expired_delays_are_dropped() -> None:
    """The delivery was made or replayed, or its subscription has ended."""
    watch = DueDeliveries()
    for number in (1, 2, 3):
        watch.record(DeliveryChanged(waiting(event=number)), now=0.0)
    watch.record(DeliveryDropped("hook", 1), now=1.0)
    watch.record(DeliveryChanged(waiting(event=2, delay_ms=0)), now=1.0)
    assert list(watch._due_at["hook"]) == [3]

    watch.record(SubscriptionEnded("hook", 9), now=1.0)
    assert watch._due_at == {}


def test_known_delays_survive_a_snapshot_restore() -> None:
    """Delays that are new count from then."""
    state = State()
    for change in (DeliveryChanged(waiting(event=1)), DeliveryChanged(waiting(event=2, attempt=3))):
        state.event_store.keep(Event(change.delivery.event, "id", "topic", b"{}", "application/json"))
        state.event_store.put(change.delivery)
    watch = DueDeliveries()
    watch.record(DeliveryChanged(waiting(event=1)), now=100.0)
    watch.record(DeliveryChanged(waiting(event=2, attempt=2)), now=100.0)

    watch.restored(state, now=103.0)

    assert watch.due_at(waiting(event=1)) == 105.0
    assert watch.due_at(waiting(event=2, attempt=3)) == 108.0


def test_only_watched_subscriptions_are_notified() -> None:
    """Deliveries of other subscriptions are left out."""
    watch = DueDeliveries()
    watch.watched["hook"] = 1
    mine, other = Delivery("hook", 1), Delivery("elsewhere", 1)
    watch.record(DeliveryChanged(mine), now=0.0)
    watch.record(DeliveryChanged(other), now=0.0)

    assert watch.news() == [mine]
    assert watch.news() == []
