"""Listing, replaying and discarding dead letters: webhook deliveries that failed permanently."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pydrm.core.commands.event_store import DiscardDeliveries, ReplayDeliveries
from pydrm.core.state.records.events import DeliveryKey
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.state import State
from pydrm.manager.definitions import checked_id
from pydrm.manager.dispatch import Timeout, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import Proposer
from pydrm.results import FailedDelivery
from pydrm.system.clock import Clock

__all__ = ["FailedDelivery", "Webhooks"]

REPLAY_PART_MAX = 500


class Webhooks:
    """Failed webhook deliveries (dead letters), available as `ResourceManager.webhooks`."""

    _part = "webhooks"

    def __init__(self, running: Callable[[], RunningNode], proposer: Proposer, clock: Clock) -> None:
        self._running = running
        self._proposer = proposer
        self._clock = clock

    @on_node_loop
    async def failed(self, resource: str | Resource | None = None) -> list[FailedDelivery]:
        """Return the failed deliveries of the webhook *resource*, or of all webhooks, oldest first."""
        id = None if resource is None else checked_id(resource)
        return await self._running().engine.read(lambda state: _failed(state, id))

    @on_node_loop
    async def replay(
        self, resource: str | Resource | None = None, *, event_ids: Sequence[str] | None = None, timeout: Timeout = 10
    ) -> int:
        """
        Retry the failed deliveries of the webhook *resource*, or of all webhooks, and return how many there are.

        This doesn't wait for delivery. A receiver may get an event twice, even if the webhook sets `at_most_once`.

        Args:
            event_ids: Only retry the deliveries of these events.

        Raises:
            Unavailable: No quorum before the timeout. Some deliveries may still be replayed; retry the call.
        """
        return await self._propose(ReplayDeliveries, resource, event_ids, timeout)

    @on_node_loop
    async def discard(
        self, resource: str | Resource | None = None, *, event_ids: Sequence[str] | None = None, timeout: Timeout = 10
    ) -> int:
        """
        Delete the failed deliveries of the webhook *resource*, or of all webhooks, and return how many there were.

        This cannot be undone. Deliveries that are still being retried are not affected.

        Args:
            event_ids: Only delete the deliveries of these events.

        Raises:
            ClusterRefused: The cluster doesn't run protocol 5 yet.
            Unavailable: No quorum before the timeout. Some deliveries may still be deleted; retry the call.
        """
        return await self._propose(DiscardDeliveries, resource, event_ids, timeout)

    async def _propose(
        self,
        command: type[ReplayDeliveries | DiscardDeliveries],
        resource: str | Resource | None,
        event_ids: Sequence[str] | None,
        timeout: Timeout,
    ) -> int:
        """Propose *command* for the matching dead letters in batches, and return how many it changed."""
        wanted = None if event_ids is None else set(event_ids)
        failed = [row for row in await self.failed(resource) if wanted is None or row.event_id in wanted]
        keys: list[DeliveryKey] = [(row.resource, row.event) for row in failed]
        deadline = self._clock.now() + seconds_of(timeout)
        changed = 0
        for start in range(0, len(keys), REPLAY_PART_MAX):
            part = tuple(keys[start : start + REPLAY_PART_MAX])
            done = await self._proposer.propose(command(part), deadline - self._clock.now())
            changed += done.updated + done.removed
        return changed


def _failed(state: State, resource: str | None) -> list[FailedDelivery]:
    rows = []
    for name, number in state.event_store.dead.values():
        if resource is None or name == resource:
            delivery, event = state.event_store.delivery(name, number), state.event_store.events[number]
            assert delivery is not None
            rows.append(FailedDelivery(name, number, event.id, event.topic, delivery.attempt, delivery.reason))
    return rows
