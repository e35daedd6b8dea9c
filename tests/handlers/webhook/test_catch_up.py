"""When a receiver is back, its waiting events follow at once. In virtual time."""

import asyncio
from collections import Counter

import pytest
from aiohttp import web

from pydrm import Temporary, Webhook
from pydrm.agent.events.deliveries import DeliveryAccess
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.handlers.webhook.schedule import CatchUp
from tests.handlers.virtual_node import run
from tests.handlers.webhook.customer import hook
from tests.handlers.webhook.deliveries import SECRET, dead, deliveries
from tests.scenarios.built_in_kinds.cluster import with_cluster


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


async def publish(drm, *ids):
    for id in ids:
        await drm.publish("orders", 1, event_id=id)
        await asyncio.sleep(3)


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
@pytest.mark.parametrize("status", [None, 404, 429, 500, 502])
def test_no_event_is_left_after_an_unsteady_recovery(status):
    """Every third event is rejected twice more."""
    receiver, ids = Receiver(500), [f"e{number}" for number in range(6)]
    rejections = Counter()

    async def respond(request):
        if rejections[id := request.headers["webhook-id"]] > 0:
            rejections[id] -= 1
            return await Receiver(status).respond(request)
        return await receiver.respond(request)

    async def scenario(drm, url):
        await drm.add(hook(url, retry_schedule=["1h"]))
        await publish(drm, *ids)

        receiver.status = 200
        rejections.update(ids[::3] * 2)
        await publish(drm, *(f"new{number}" for number in range(8)))

        assert (deliveries(drm), rejections.total()) == ([], 0)

    run(scenario, respond)


def test_event_whose_failure_is_being_committed_follows_a_concurrent_success(monkeypatch):
    receiver, settle = Receiver(502), DeliveryAccess.settle

    async def settle_slowly(*arguments, **options):
        await asyncio.sleep(10)
        await settle(*arguments, **options)

    async def respond(request):
        if request.headers["webhook-id"] == "e2":
            await asyncio.sleep(0.5)
            receiver.status = 200
        return await receiver.respond(request)

    async def scenario(drm, url):
        await drm.add(hook(url, retry_schedule=["1h"]))
        await asyncio.gather(*(drm.publish("orders", 1, event_id=id) for id in ("e1", "e2")))
        await asyncio.sleep(25)

        assert (receiver.requests, deliveries(drm)) == ({"e1": 2, "e2": 1}, [])

    monkeypatch.setattr(DeliveryAccess, "settle", settle_slowly)
    run(scenario, respond)


@pytest.mark.costly
@with_cluster
async def test_new_holder_finishes_catching_up(cluster):
    """The last request of the previous holder succeeded, so its checkpoint shows no outage."""
    receiver = Receiver(500)
    a, b = await cluster.start_pair(lambda drm: None)
    await b.add(hook(f"http://{await cluster.serve_http(receiver.respond)}/", retry_schedule=["1h"]))
    await publish(b, "e1")
    receiver.status = 200
    await publish(b, "e2")

    await b.uncordon("b")
    await a.stop()
    await asyncio.sleep(3)
    assert receiver.requests == {"e1": 1, "e2": 1}

    await publish(b, "e3")
    assert deliveries(b) == []


@pytest.mark.costly
def test_quiet_webhook_keeps_its_schedule_after_a_failed_early_attempt():
    requests = []

    async def respond(request):
        requests.append(id := request.headers["webhook-id"])
        return web.Response(status=502 if id == "e1" else 200)

    async def scenario(drm, url):
        await drm.add(hook(url, retry_schedule=["1h"]))
        await publish(drm, "e1", "e2")
        await asyncio.sleep(90)

        assert requests == ["e1", "e2", "e1"]

    run(scenario, respond)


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


def failure(status):
    return FailedAttempt("", status, reached=True, retry_after_s=0.0 if status in (429, 502) else None)


def test_single_rejection_is_no_outage():
    catch_up = CatchUp()

    catch_up.failed(1, failure(500), 0.0, was_sent=True, was_early=False)

    assert catch_up.succeeded(9, 1.0, had_failed=False) == {}


def test_single_rate_limit_is_an_outage():
    catch_up = CatchUp()

    catch_up.failed(1, failure(429), 0.0, was_sent=True, was_early=False)

    assert catch_up.succeeded(9, 1.0, had_failed=False) == {1: 1.0}


def test_early_attempt_that_sent_nothing_is_not_used_up():
    """The receiver went down again while its events were catching up."""
    catch_up = CatchUp()

    catch_up.failed(1, FailedAttempt(""), 0.0, was_sent=False, was_early=True)
    catch_up.failed(2, FailedAttempt(""), 0.0, was_sent=True, was_early=True)

    assert catch_up.succeeded(9, 1.0, had_failed=False) == {1: 1.0}


def test_event_that_reconnect_tried_during_the_outage_follows_the_first_success():
    catch_up = CatchUp()

    for was_early in (False, False, True):
        catch_up.failed(1, failure(500), 0.0, was_sent=True, was_early=was_early)

    assert catch_up.succeeded(9, 1.0, had_failed=False) == {1: 1.0}


@pytest.mark.parametrize("status", [429, 502])
def test_early_attempt_is_repeated_five_times_per_scheduled_one(status):
    catch_up, delays = CatchUp(), []

    for was_early in (False, *[True] * 6, False, True):
        catch_up.failed(1, failure(status), 0.0, was_sent=True, was_early=was_early)
        delays.append(catch_up.succeeded(9, 0.0, had_failed=False).get(1))

    assert delays == [0, 2, 5, 15, 30, 45, None, 0, 2]


@pytest.mark.parametrize(("failed_at", "expected"), [(50.0, {1: 52.0}), (70.0, {})])
def test_early_attempt_is_repeated_if_another_event_has_just_recovered(failed_at, expected):
    catch_up = CatchUp()
    catch_up.succeeded(8, 0.0, had_failed=True)

    catch_up.failed(1, failure(500), failed_at, was_sent=True, was_early=True)

    assert catch_up.succeeded(9, 200.0, had_failed=False) == expected


def test_early_attempt_is_repeated_once_another_event_recovers():
    catch_up = CatchUp()
    catch_up.failed(1, failure(500), 0.0, was_sent=True, was_early=True)
    catch_up.failed(2, failure(500), 0.0, was_sent=True, was_early=True)
    catch_up.forget(2)

    assert catch_up.succeeded(8, 1.0, had_failed=False) == {}
    assert catch_up.succeeded(9, 1.0, had_failed=True) == {1: 2.0}
