"""
Ordering checks for events sent to `ordered` webhooks.

    Rule 1.  An event is sent only after all earlier events are finished: accepted by the receiver or dead-lettered.
    Rule 2.  A finished event is not sent again, so no event is sent after a later one.

The publication order and the dead letters come from the nodes' event stores. The simulated receiver reports which
events were sent and accepted.
"""

from collections.abc import Callable, Iterable

from pydrm.core.state.records.events import DeliveryState
from pydrm.core.state.state import State

__all__ = ["Order"]


class Order:
    """
    Checks the rules listed in the module docstring.

    Args:
        states: Returns the states of the running nodes.
    """

    def __init__(self, states: Callable[[], Iterable[State]]) -> None:
        self._states = states
        self._numbers: dict[str, int] = {}  # by event id
        self._newest: dict[str, str] = {}  # subscription -> the most recently published event sent to it
        self._accepted: set[tuple[str, str]] = set()

    def accepted(self, subscription: str, id: str) -> None:
        """Record that the receiver accepted the event, even if its response is lost."""
        self._accepted.add((subscription, id))

    def problem(self, subscription: str, id: str) -> str:
        """Return the violation caused by sending *id* to *subscription* now, or "" if there is none."""
        due, dead = self._read(subscription)
        if id not in self._numbers:
            return ""  # The sending engine has just failed, so no event store has the event.
        newest = self._newest.get(subscription, id)
        if self._numbers[newest] > self._numbers[id]:
            return f"{id} is sent to {subscription} after {newest}, which was published later"
        self._newest[subscription] = id
        for earlier in due - dead:
            if self._numbers[earlier] < self._numbers[id] and (subscription, earlier) not in self._accepted:
                return f"{id} is sent to {subscription} before the earlier event {earlier} is finished"
        return ""

    def _read(self, subscription: str) -> tuple[set[str], set[str]]:
        """Return the ids of all events for *subscription*, and the ids of its dead letters."""
        due, dead = set(), set()
        for state in self._states():
            ids = {event.number: event.id for event in state.event_store.events.values()}
            self._numbers.update((id, number) for number, id in ids.items())
            for delivery in state.event_store.of(subscription):
                due.add(ids[delivery.event])
                # Compare by value: a node may run another version of pydrm with its own classes.
                if delivery.state.value == DeliveryState.DEAD.value:
                    dead.add(ids[delivery.event])
        return due, dead
