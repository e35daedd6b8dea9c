"""A receiver with few workers gets fewer requests at a time, and no other receiver does."""

import asyncio
from collections import Counter

import pytest
from aiohttp import web

from pydrm.handlers.webhook.window import Window
from tests.handlers.webhook.customer import Receiver, hook
from tests.scenarios.built_in_kinds.cluster import with_cluster

ONE_WORKER = [(0, at) for at in range(2, 15, 2)]


def after(successes, timeouts, *, others=(0,) * 15, size=16):
    window = Window(15, size)
    for began, now in successes:
        window.succeeded(began, now, others)
    for _ in range(timeouts):
        window.unanswered(15)
    return window


@pytest.mark.parametrize(("timeouts", "size"), [(0, 16), (2, 16), (3, 3), (40, 3)])
def test_timeouts_in_a_queue_shrink_the_window_once(timeouts, size):
    assert after(ONE_WORKER, timeouts).size == size


@pytest.mark.parametrize("successes", [[], [(0, 0.1), (0, 3)], [(0, 10)] * 5, [(6, 8), (0, 14)]])
def test_outage_of_a_parallel_receiver_keeps_the_window(successes):
    assert after(successes, 16).size == 16


@pytest.mark.parametrize(("timeouts", "size"), [(14, 16), (15, 3)])
def test_success_of_a_waiting_request_restores_the_window(timeouts, size):
    window = after(ONE_WORKER, timeouts)
    window.succeeded(14, 28, [])

    assert window.size == size


@pytest.mark.parametrize(("took_s", "size"), [(0.1, 16), (2, 3)])
def test_light_traffic_restores_the_window_only_if_it_is_quick(took_s, size):
    assert after([(0, took_s)] * 20, 0, others=(), size=3).size == size


def test_slow_success_under_light_load_shows_no_queue():
    assert after(ONE_WORKER[-4:], 16, others=(0,) * 7).size == 16


def test_refused_connections_are_not_timeouts():
    window = after(ONE_WORKER, 0)
    for _ in range(16):
        window.unanswered(0.01)

    assert window.size == 16


@pytest.mark.parametrize(("before", "size"), [(8, 4), (1, 1)])
def test_further_timeouts_halve_a_reduced_window(before, size):
    assert after([(0, 2)], 3, others=(), size=before).size == size


@pytest.mark.parametrize(("took_s", "size"), [(6, 5), (12, 1)])
def test_reduced_window_follows_the_margin_to_the_timeout(took_s, size):
    assert after([(0, 2), *[(0, took_s)] * 7], 0, others=(0, 0, 0), size=4).size == size


def test_window_of_one_grows_although_the_receiver_has_become_slower():
    assert after([(0, 2), *[(0, 12)] * 6], 0, others=(), size=1).size == 2


@pytest.mark.parametrize(("others", "size"), [((0, 1), 7), ((0, 6), 4), ((4.9, 6), 3)])
def test_overtaken_requests_widen_the_window(others, size):
    assert after([(5, 10)], 0, others=others, size=3).size == size


@pytest.mark.slow
@with_cluster
async def test_invalid_values_in_the_checkpoint_are_ignored(cluster):
    async def requests_at_once(checkpoint):
        receiver.events.clear()
        await drm.set_checkpoint("hook", checkpoint)
        await asyncio.sleep(1)
        await asyncio.gather(*(drm.publish("orders", {}) for _ in range(17)))
        await asyncio.sleep(1)
        count = len(receiver.events)
        await asyncio.sleep(4)
        return count

    receiver, drm = Receiver(takes_s=2), await cluster.start_node(lambda drm: None)
    await drm.add(hook(f"http://{await cluster.serve_http(receiver.respond)}/"))

    for value in (None, "x", "4", [4], True, 0, -1, 1e300):
        assert await requests_at_once(dict.fromkeys(["window", "accepted", "failing_s"], value)) == 16, value
    assert [await requests_at_once(one) for one in ("window", {"window": 99}, {"window": 4})] == [16, 16, 4]
    assert cluster.records == []


@pytest.mark.parametrize("checkpoint", [None, {"window": 2}])
@with_cluster
async def test_quick_receiver_has_no_stored_window(cluster, checkpoint):
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(hook(f"http://{await cluster.serve_http(Receiver().respond)}/"))
    await drm.set_checkpoint("hook", checkpoint)
    await asyncio.sleep(1)
    await asyncio.gather(*(drm.publish("orders", {}) for _ in range(16)))
    await asyncio.sleep(3)

    assert sorted(drm.get_checkpoint("hook") or ()) == (["accepted", "failing_s"] if checkpoint else [])


@pytest.mark.slow
@with_cluster
async def test_one_worker_recovers_from_a_burst_and_the_next_holder_remembers(cluster):
    handled, worker = Counter(), asyncio.Lock()

    async def respond(request):
        async with worker:
            await asyncio.sleep(0.4)
            handled[request.headers["webhook-id"]] += 1
        return web.Response()

    async def burst():
        handled.clear()
        await asyncio.gather(*(b.publish("orders", {}) for _ in range(40)))
        await asyncio.sleep(35)
        return len(handled), max(handled.values())

    _, b = await cluster.start_pair(lambda drm: None)
    await b.add(hook(f"http://{await cluster.serve_http(respond)}/", timeout=3))
    first = await burst()
    await b.uncordon("b")
    await b.move("hook", "b")
    await asyncio.sleep(2)

    assert (first, b.holds("hook"), await burst()) == ((40, 2), True, (40, 1))


@pytest.mark.costly
@with_cluster
async def test_slow_hook_does_not_keep_the_window_small(cluster):
    async def get_token(request):
        await asyncio.sleep(1)

    async def respond(request):
        return await asyncio.sleep(2.2, web.Response())

    drm = await cluster.start_node(lambda drm: drm.on_request("token")(get_token))
    await drm.add(hook(f"http://{await cluster.serve_http(respond)}/", timeout=3, on_request="token"))
    await drm.set_checkpoint("hook", {"window": 2})
    await asyncio.gather(*(drm.publish("orders", {}) for _ in range(20)))
    await asyncio.sleep(30)

    assert drm.get_checkpoint("hook")["window"] > 2
