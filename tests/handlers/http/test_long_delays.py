"""Real kinds against a server that names a long delay, in virtual time."""

import asyncio
from itertools import pairwise

import pytest
from aiohttp import web

from benchmarks.outage import cluster
from tests.handlers.http.kinds import KINDS, resource
from tests.handlers.virtual_node import run
from tests.support.virtual_time import VirtualTime


def rejecting(times, headers):
    async def respond(request):
        times.append(asyncio.get_running_loop().time())
        return web.Response(status=429, headers=headers)

    return respond


async def add(drm, kind, url):
    await drm.add(resource(kind, url.split("/")[2], "r"))
    await drm.publish("orders", 1)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("kind", [*KINDS, "http_stream"])
def test_budgets_resume_ends_the_wait_of_the_rejected_resource(kind):
    times = []

    async def scenario(drm, url):
        await add(drm, kind, url)
        await asyncio.sleep(10)
        assert len(times) == 1

        assert await drm.budgets.resume(url.split("/")[2])
        await asyncio.sleep(10)
        assert len(times) == 2

    run(scenario, rejecting(times, {"Retry-After": "30000"}))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["websocket", "http_poll", "webhook"])
def test_doubtful_delay_doubles_up_to_its_value_in_seconds(kind, monkeypatch):
    monkeypatch.setattr("pydrm.handlers.http.rejection.DOUBTFUL_S", 70.0)
    times = []

    async def scenario(drm, url):
        await add(drm, kind, url)
        # An event's own third attempt comes only after five minutes.
        for _ in range(2):
            await drm.publish("orders", 1)
        await asyncio.sleep(470)

    run(scenario, rejecting(times, {"X-RateLimit-Reset": "200"}))

    waits = [later - earlier for earlier, later in pairwise(times) if later - earlier > 1]
    assert waits == pytest.approx([70, 140, 200], rel=0.12)


@pytest.mark.slow
def test_budgets_resume_ends_the_wait_of_a_poll_that_has_moved():
    async def scenario():
        times = []
        server = await clock.loop.create_server(web.Server(rejecting(times, {"Retry-After": "30000"})), "127.0.0.1", 0)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with server, cluster(clock, 3, seed=1) as drm:
            await drm.add(resource("http_poll", address, "r"))
            await asyncio.sleep(5)
            first = drm.resource("r-http_poll")["holder"]
            await drm.move("r-http_poll", "n0" if first != "n0" else "n1")
            await asyncio.sleep(5)
            assert (drm.resource("r-http_poll")["holder"] != first, len(times)) == (True, 1)

            await drm.budgets.resume(address)
            await asyncio.sleep(5)
            assert len(times) == 2

    with VirtualTime() as clock:
        clock.run(scenario())
