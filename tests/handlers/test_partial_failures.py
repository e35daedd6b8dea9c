"""Real kinds against a server that fails partly, or for a while, in virtual time."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import HttpPoll, Webhook
from tests.handlers.virtual_node import run


async def publish(drm, url, count):
    await drm.add(Webhook("hook", url=url, topics="#", secret="whsec_" + "A" * 32, allow=["127.0.0.1/32"]))
    await asyncio.gather(*(drm.publish("orders", number) for number in range(count)))


@pytest.mark.costly
@pytest.mark.parametrize("status", [429, 502])
def test_occasional_errors_do_not_stall_a_webhook(status):
    numbers, delivered = itertools.count(), set()

    async def respond(request):
        if next(numbers) % 25 == 0:
            return web.Response(status=status)
        await asyncio.sleep(0.05)
        delivered.add(request.headers["webhook-id"])
        return web.Response()

    async def scenario(drm, url):
        await publish(drm, url, 150)
        await asyncio.sleep(1.5)
        assert f"status {status}" in drm.resource("hook")["detail"]
        await asyncio.sleep(25)
        assert len(delivered) >= 145

    run(scenario, respond)


def test_one_success_after_a_rate_limit_does_not_release_a_full_batch():
    statuses = []

    async def respond(request):
        statuses.append(status := 429 if statuses else 200)
        await asyncio.sleep(0.05)
        return web.Response(status=status)

    async def scenario(drm, url):
        await publish(drm, url, 60)
        await asyncio.sleep(1)
        statuses.clear()
        await asyncio.sleep(4)
        assert statuses == [200, 429, 429, 429]

    run(scenario, respond)


@pytest.mark.costly
@pytest.mark.parametrize("shares_url", [False, True])
def test_polls_slow_down_during_an_outage_and_follow_the_first_that_recovers(shares_url):
    """Polls of one URL also share a circuit breaker."""
    status, requests = 500, 0

    async def respond(request):
        nonlocal requests
        requests += 1
        return web.json_response({}, status=status)

    async def scenario(drm, url):
        nonlocal status
        await drm.add([HttpPoll(f"r{n}", url=url if shares_url else f"{url}{n}", interval=600) for n in range(20)])
        await asyncio.sleep(30)
        assert 20 <= requests <= 3 * 20

        status = 200
        await drm.add(HttpPoll("new", url=f"{url}new", interval=600))
        await asyncio.sleep(5)
        assert {row["state"] for row in drm.resources()} == {"open"}

    run(scenario, respond)
