"""What a server with a limit or a ban sees of whole nodes, and what they say meanwhile. In virtual time."""

import asyncio
import math
import re

import pytest
from aiohttp import web

from pydrm import HttpPoll, Webhook, Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster


@pytest.mark.parametrize("kind", ["webhook", "websocket"])
@with_cluster
async def test_why_explains_a_pace_with_its_rate(cluster, kind):
    accepted_at = -math.inf

    async def respond(request):
        nonlocal accepted_at
        if cluster.clock.now() < accepted_at + 0.7:
            return web.Response(status=429)
        accepted_at = cluster.clock.now()
        if kind == "webhook":
            return web.Response()
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.receive()
        return socket

    drm, address = await cluster.start_node(lambda drm: None), await cluster.serve_http(respond)
    if kind == "webhook":
        await drm.add(
            Webhook("r", url=f"http://{address}", topics="#", secret="whsec_" + "A" * 32, allow=["127.0.0.1/32"])
        )
        await asyncio.gather(*(drm.publish("orders", number) for number in range(60)))
    else:
        await drm.add([Websocket(f"r{number}", url=f"ws://{address}") for number in range(30)])
        await asyncio.sleep(8)
        await drm.add(Websocket("r", url=f"ws://{address}"))

    for _ in range(80):
        await asyncio.sleep(0.5)
        why = drm.why("r")
        if shown := re.search(r"is slowed to about (\S+) per second after a rate limit", why["because"]):
            break

    assert shown, why
    assert 0.5 <= float(shown[1]) <= 4
    assert (why["state"] == "open") == (kind == "webhook")
    assert why["remedy"].startswith("wait: a raises this rate")


@pytest.mark.slow
@with_cluster
async def test_polls_with_one_budget_field_wait_for_the_end_of_a_ban(cluster):
    """Each request during the ban starts it again. Without the field, the other polls would follow after a minute."""
    ends_at, rejected, accepted = -math.inf, [], set()

    async def respond(request):
        nonlocal ends_at
        if cluster.clock.now() >= ends_at:
            accepted.add(request.path)
            return web.Response()
        ends_at = cluster.clock.now() + 100
        rejected.append(request.path)
        return web.Response(status=418, headers={"Retry-After": "100"})

    drm, _ = await cluster.start_pair(lambda drm: None)
    await drm.uncordon("b")
    address = await cluster.serve_http(respond)
    await drm.add([HttpPoll(f"p{n}", url=f"http://{address}/{n}", interval=10, budget="exchange") for n in range(6)])
    await asyncio.sleep(12)
    assert {drm.resource(f"p{n}")["holder"] for n in range(6)} == {"a", "b"}

    ends_at = cluster.clock.now() + 100
    accepted.clear()
    await asyncio.sleep(135)

    assert (len(rejected), len(accepted)) == (1, 6)
