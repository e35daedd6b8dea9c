"""
`Order`: checks the order in which events are sent to webhooks that are `ordered`.

    Rule 1.  An event is sent only after all earlier ones are over: accepted by the receiver, or dead.
    Rule 2.  An event that is over is not sent again. So no event is sent after a later one.

The nodes' ledgers say in which order the events were published, and which of them are dead. The simulated receiver says
what was sent and accepted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pydrm.core.state.records.events import DeliveryState
from pydrm.core.state.state import State

__all__ = ["Order"]


class Order:
    """
    Args:
        states: Returns the replicas of the nodes that run.
    """

    def __init__(self, states: Callable[[], Iterable[State]]) -> None:
        self._states = states
        self._numbers: dict[str, int] = {}  # by the event's id
        self._newest: dict[str, str] = {}  # subscription -> of the events that were sent, the one published last
        self._accepted: set[tuple[str, str]] = set()

    def accepted(self, subscription: str, id: str) -> None:
        """Note that the receiver has accepted the event, also if its answer is lost."""
        self._accepted.add((subscription, id))

    def problem(self, subscription: str, id: str) -> str:
        """Return what is wrong with sending *id* to *subscription* now; "" if nothing is."""
        due, dead = self._read(subscription)
        if id not in self._numbers:
            return ""  # The engine that sends it has just failed, so no ledger has the event.
        newest = self._newest.get(subscription, id)
        if self._numbers[newest] > self._numbers[id]:
            return f"{id} is sent to {subscription} after {newest}, which was published later"
        self._newest[subscription] = id
        for earlier in due - dead:
            if self._numbers[earlier] < self._numbers[id] and (subscription, earlier) not in self._accepted:
                return f"{id} is sent to {subscription} before {earlier}, which was published earlier, is over"
        return ""

    def _read(self, subscription: str) -> tuple[set[str], set[str]]:
        """Return the ids of all events for *subscription*, and of those that are dead."""
        due, dead = set(), set()
        for state in self._states():
            ids = {event.number: event.id for event in state.ledger.events.values()}
            self._numbers.update((id, number) for number, id in ids.items())
            for delivery in state.ledger.of(subscription):
                due.add(ids[delivery.event])
                # By value: a node may run another version of pydrm, with classes of its own.
                if delivery.state.value == DeliveryState.DEAD.value:
                    dead.add(ids[delivery.event])
        return due, dead
