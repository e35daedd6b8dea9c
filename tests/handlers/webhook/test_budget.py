"""Deliveries are requests of the group that a webhook's field `budget` names."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from aiohttp import web

from pydrm import Resource, ResourceManager
from pydrm.core.state.records.events import DeliveryState
from tests.handlers.webhook.receiver import Receiver
from tests.support.waiting import PATIENCE_S, until

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
NEVER_PER_S = 0.001


def run(scenario: Callable[[ResourceManager, Receiver], Any]) -> None:
    async def run_scenario() -> None:
        # Whoever does not end when it is told to shows by that: longer than any test waits.
        # A node has its share of a budget a `lease_ttl` after it has joined.
        drm = ResourceManager(cluster="c", node="a", close_timeout=60, lease_ttl=2)
        async with Receiver() as receiver, asyncio.timeout(PATIENCE_S), drm:
            await scenario(drm, receiver)

    asyncio.run(run_scenario())


def hook(receiver: Receiver, id: str, **fields: Any) -> Resource:
    return Resource(
        id, kind="webhook", url=receiver.url, topics=f"{id}.#", secret=SECRET, allow=["127.0.0.0/8"], **fields
    )


def due(drm: ResourceManager, id: str) -> list[DeliveryState]:
    return [delivery.state for delivery in drm._running().engine.state.event_store.of(id)]


@pytest.mark.costly
def test_webhooks_of_a_group_share_its_rate():
    """One is sent immediately, then one every 50 ms."""

    async def scenario(drm: ResourceManager, receiver: Receiver) -> None:
        await drm.budgets.set("customers", requests_per_second=20)
        await drm.add(hook(receiver, "one", budget="customers"), hook(receiver, "two", budget="customers"))
        began = asyncio.get_running_loop().time()
        for _ in range(8):
            await drm.publish("one.x", b"")
            await drm.publish("two.x", b"")
        await until(lambda: len(receiver.received) == 16)

        assert asyncio.get_running_loop().time() - began >= 15 / 20

    run(scenario)


def test_a_delivery_that_waits_for_the_budget_is_not_claimed_and_is_dropped_at_once():
    """So the next holder knows the state of every delivery."""

    async def scenario(drm: ResourceManager, receiver: Receiver) -> None:
        await drm.budgets.set("customers", requests_per_second=NEVER_PER_S)
        await drm.add(hook(receiver, "one", budget="customers", delivery="at_most_once"))
        for _ in range(3):
            await drm.publish("one.x", b"")
        await until(lambda: len(due(drm, "one")) == 2)
        await drm.pause("one")
        await until(lambda: next(row["state"] for row in drm.resources()) == "paused")

        assert due(drm, "one") == [DeliveryState.DUE] * 2
        assert len(receiver.received) == 1

    run(scenario)


def test_deliveries_waiting_for_the_budget_do_not_block_others(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("pydrm.handlers.webhook.kind.POSTS_MAX", 1)

    async def scenario(drm: ResourceManager, receiver: Receiver) -> None:
        await drm.budgets.set("customers", requests_per_second=NEVER_PER_S)
        await drm.add(hook(receiver, "one", budget="customers"), hook(receiver, "free"))
        for _ in range(3):
            await drm.publish("one.x", b"")
        await until(lambda: len(due(drm, "one")) == 2)
        await drm.publish("free.x", b"")
        await until(lambda: not due(drm, "free"))

        assert len(receiver.received) == 2
        await drm.remove("one")  # the stop would wait for its events

    run(scenario)


def test_rate_limited_webhook_pauses_its_group():
    async def scenario(drm: ResourceManager, receiver: Receiver) -> None:
        receiver.answer = lambda received: web.Response(status=429, headers={"Retry-After": "3600"})
        await drm.add(hook(receiver, "one", budget="customers"), hook(receiver, "two", budget="customers"))
        await drm.publish("one.x", b"")
        await until(lambda: any(row["held_back"] for row in drm.budgets.list()))
        await drm.publish("two.x", b"")
        await until(lambda: len(due(drm, "two")) == 1)
        await asyncio.sleep(0.3)

        assert len(receiver.received) == 1
        assert due(drm, "two") == [DeliveryState.DUE]
        await drm.remove("two")  # the stop would wait for its event

    run(scenario)
