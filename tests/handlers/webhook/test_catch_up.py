"""When a receiver is back, its waiting events follow at once. In virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from aiohttp import web

from pydrm import Temporary, Webhook
from pydrm.agent.handles.failure import FailedAttempt
from pydrm.handlers.webhook.schedule import CatchUp
from tests.handlers.test_partial_failures import run
from tests.handlers.webhook.test_kind import SECRET, dead, deliveries


class Receiver:
    """Responds with `status`, but always rejects the events whose id begins with "bad"."""

    def __init__(self, status):
        self.status = status
        self.requests = Counter()

    async def respond(self, request):
        id = request.headers["webhook-id"]
        self.requests[id] += 1
        if self.status is None:
            request.transport.abort()
        return web.Response(status=500 if id.startswith("bad") else self.status or 200)


def hook(url, **fields):
    return Webhook("hook", url=url, topics="#", secret=SECRET, allow=["127.0.0.1/32"], **fields)


async def publish(drm, *ids):
    for id in ids:
        await drm.publish("orders", 1, event_id=id)
        await asyncio.sleep(3)


@pytest.mark.parametrize("has_new_holder", [False, True])
@pytest.mark.parametrize("status", [None, 404, 500, 502])
def test_waiting_events_follow_the_first_success(status, has_new_holder):
    receiver = Receiver(status)

    async def scenario(drm, url):
        await drm.add(hook(url, retry_schedule=["1h"]))
        await publish(drm, "e1", "e2", "e3")
        await asyncio.sleep(20)
        if has_new_holder:
            await drm.add(hook(url, retry_schedule=["2h"]))
            await asyncio.sleep(3)
        assert len(deliveries(drm)) == 3

        receiver.status = 200
        await publish(drm, "new")
        assert deliveries(drm) == []

    run(scenario, receiver.respond)


def test_rejected_events_get_one_early_attempt_and_keep_their_schedule():
    receiver = Receiver(200)

    async def scenario(drm, url):
        await drm.add(hook(url, retry_schedule=[100]))
        await publish(drm, "bad1", "bad2", "e1", "e2", "bad3", "bad4", "e3", "e4")
        assert [receiver.requests[f"bad{n}"] for n in (1, 2, 3, 4)] == [2] * 4
        assert dead(drm) == []

        await asyncio.sleep(125)
        assert [receiver.requests[f"bad{n}"] for n in (1, 2, 3, 4)] == [3] * 4
        assert len(dead(drm)) == 4

    run(scenario, receiver.respond)


def test_delay_of_a_hook_holds_up_no_other_webhook_of_the_host():
    receiver = Receiver(200)

    async def scenario(drm, url):
        @drm.on_request("sign")
        async def sign(request):
            raise Temporary("the vault is busy", delay=600)

        fields = {"url": url, "secret": SECRET, "allow": ["127.0.0.1/32"], "budget": "shared"}
        await drm.add(Webhook("hook", topics="orders", on_request="sign", **fields))
        await drm.add(Webhook("other", topics="users", **fields))
        await publish(drm, "e1")
        await drm.publish("users", 1, event_id="e2")
        await asyncio.sleep(3)

        assert receiver.requests == {"e2": 1}

    run(scenario, receiver.respond)


@pytest.mark.parametrize("has_worked", [False, True])
def test_brief_failure_counts_in_the_fill_level_only_if_the_receiver_has_worked(has_worked):
    """Otherwise a publisher that watches the level would not slow down, and the receiver would lose events."""
    receiver = Receiver(200)

    async def scenario(drm, url):
        await drm.add(hook(url, retry_schedule=[1, "1h"]))
        await publish(drm, *["e1"] * has_worked)
        receiver.status = 500
        await drm.publish("orders", bytes(50_000), event_id="e2")
        await asyncio.sleep(8)

        assert (receiver.requests["e2"], drm.status()["event_store"]["fill"] > 0) == (2, has_worked)

    run(scenario, receiver.respond)


def test_single_rejection_is_no_outage():
    catch_up = CatchUp()

    catch_up.failed(1, FailedAttempt("", 500, reached=True), was_sent=True, was_early=False)

    assert catch_up.succeeded() == []


def test_early_attempt_that_sent_nothing_is_not_used_up():
    """The receiver went down again while its events were catching up."""
    catch_up = CatchUp()

    catch_up.failed(1, FailedAttempt(""), was_sent=False, was_early=True)
    catch_up.failed(2, FailedAttempt(""), was_sent=True, was_early=True)

    assert catch_up.succeeded() == [1]
