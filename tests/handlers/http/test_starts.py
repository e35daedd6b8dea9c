"""Requests that fall due together start a few at a time."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest
from aiohttp import web

from pydrm import HttpPoll, Resource, Webhook
from pydrm.handlers.http.client import HttpClient
from pydrm.handlers.http.starts import STARTS_MAX, Starts
from tests.handlers.virtual_node import run
from tests.handlers.webhook.deliveries import SECRET, dead, deliveries

MANY = 6 * STARTS_MAX


def context(*, limited=False):
    return SimpleNamespace(budget=SimpleNamespace(is_limited=limited, in_cooldown=False))


def hooks(url, **fields):
    return [Webhook(f"h{n}", url=url, topics="#", secret=SECRET, allow=["127.0.0.1/32"], **fields) for n in range(MANY)]


@pytest.fixture
def starts(monkeypatch):
    """The number of requests that have started in each iteration of the event loop."""
    counts, send, iterations = Counter(), HttpClient.send, [0]

    def counting(*arguments, **options):
        if not counts[iterations[-1]]:
            asyncio.get_running_loop().call_soon(iterations.append, len(iterations))
        counts[iterations[-1]] += 1
        return send(*arguments, **options)

    monkeypatch.setattr(HttpClient, "send", counting)
    return counts


async def hang(request):
    await asyncio.sleep(10)
    return web.Response()


@pytest.mark.costly
@pytest.mark.parametrize("has_budget", [False, True])
def test_fan_out_starts_a_few_requests_at_a_time_although_all_hang(starts, has_budget):
    async def scenario(drm, url):
        for one in hooks(url) if has_budget else ():
            await drm.budgets.set(one.id, requests_per_second=10)
        await drm.add([Resource.from_dict(one.to_dict() | {"budget": one.id}) for one in hooks(url)])
        await asyncio.sleep(5)
        await drm.publish("news", 1)
        await asyncio.sleep(1)

        assert starts.total() == MANY
        assert max(starts.values()) <= 2 * STARTS_MAX

    run(scenario, hang)


@pytest.mark.costly
@pytest.mark.parametrize(("closes", "pause_s"), [(False, 0.5), (True, 0.5), (False, 5)])
def test_only_requests_that_probably_need_no_handshake_start_in_larger_groups(starts, closes, pause_s):
    async def respond(request):
        await asyncio.sleep(0.1)
        response = web.Response()
        if closes:
            response.force_close()
        return response

    async def scenario(drm, url):
        await drm.add(hooks(url))
        await asyncio.sleep(5)
        for _ in range(3):
            starts.clear()
            await drm.publish("news", 1)
            await asyncio.sleep(pause_s)

        assert starts.total() == MANY
        assert (max(starts.values()) > 2 * STARTS_MAX) == (not closes and pause_s < 1)

    run(scenario, respond)


@pytest.mark.costly
@pytest.mark.parametrize("interval", [4, 600])
def test_polls_that_fall_due_together_start_a_few_at_a_time(starts, interval):
    """The longer interval has claims, whose commit spreads the polls."""

    async def respond(request):
        return web.json_response({})

    async def scenario(drm, url):
        polls = [HttpPoll(f"p{n}", url=f"{url}{n}", interval=interval) for n in range(MANY)]
        await drm.add(polls)
        await asyncio.sleep(5)
        starts.clear()
        await asyncio.gather(*map(drm.refresh, polls))

        assert starts.total() >= MANY
        assert max(starts.values()) <= 2 * STARTS_MAX

    run(scenario, respond)


@pytest.mark.costly
def test_cooldown_stops_the_deliveries_that_wait_for_their_turn(monkeypatch):
    """They use up no attempt."""
    monkeypatch.setattr("pydrm.handlers.http.starts.STARTS_MAX", 1)
    requests = []

    async def respond(request):
        requests.append(request)
        return web.Response(status=429, headers={"Retry-After": "60"}) if len(requests) == 1 else web.Response()

    async def scenario(drm, url):
        await drm.add(hooks(url, budget="all", retry_schedule=[]))
        await asyncio.sleep(5)
        await drm.publish("news", 1)
        await asyncio.sleep(30)
        assert len(requests) < MANY

        await asyncio.sleep(200)
        assert (len(requests), len(dead(drm)), len(deliveries(drm))) == (MANY, 1, 1)

    run(scenario, respond)


def test_request_under_a_rate_limit_goes_first_and_a_cancelled_one_is_skipped():
    async def scenario():
        starts, order = Starts(), []

        async def start(number):
            await starts.turn(context(limited=number == MANY - 1))
            order.append(number)

        tasks = [asyncio.create_task(start(number)) for number in range(MANY)]
        await asyncio.sleep(0)
        tasks[STARTS_MAX].cancel()
        await asyncio.wait(tasks)

        assert order == [*range(STARTS_MAX), MANY - 1, *range(STARTS_MAX + 1, MANY - 1)]

    asyncio.run(scenario())
