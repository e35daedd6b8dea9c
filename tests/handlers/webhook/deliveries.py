"""A node with webhooks, and queries about their deliveries."""

import asyncio
from collections.abc import Callable
from typing import Any

from aiohttp import web
from standardwebhooks import Webhook as Verifier

from pydrm import Resource, ResourceManager
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.events import DeliveryState
from tests.handlers.webhook.receiver import Received, Receiver
from tests.support.waiting import PATIENCE_S, until

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
OTHER_SECRET = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oDC2FVsBQIhrs="


def run(scenario: Callable[[ResourceManager, Receiver], Any]) -> None:
    async def run_scenario() -> None:
        async with Receiver() as receiver, ResourceManager(cluster="c", node="a") as drm, asyncio.timeout(PATIENCE_S):
            await scenario(drm, receiver)

    asyncio.run(run_scenario())


def hook(receiver: Receiver, id: str = "hook", **fields: Any) -> Resource:
    fields = {"url": receiver.url, "topics": "orders.#", "secret": SECRET, "allow": ["127.0.0.0/8"]} | fields
    return Resource(id, kind="webhook", **{name: value for name, value in fields.items() if value is not None})


def deliveries(drm: ResourceManager) -> list[Any]:
    return drm._running().engine.state.event_store.deliveries()


async def delivered(drm: ResourceManager) -> None:
    await until(lambda: not deliveries(drm))


def verified(received: Received, secret: str = SECRET) -> Any:
    return Verifier(secret).verify(received.body, received.headers)


def statuses(*wanted: int) -> Callable[[Received], web.Response]:
    """Respond with these statuses in order, then repeat the last one."""
    left = list(wanted)
    return lambda received: web.Response(status=left.pop(0) if len(left) > 1 else left[0])


def dead(drm: ResourceManager) -> list[str]:
    return [delivery.reason for delivery in deliveries(drm) if delivery.state is DeliveryState.DEAD]


def suspended(drm: ResourceManager) -> bool:
    return drm._running().engine.state.assignments["hook", 0].phase is Phase.SUSPENDED
