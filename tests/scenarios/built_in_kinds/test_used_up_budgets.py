"""Failing websockets at the limits `connections_per_node` and `sessions_per_day`."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow

GROUP = "127.0.0.1"


async def serve(cluster, failing):
    """Return a function that defines a websocket, which is rejected while its id is in *failing*."""

    async def respond(request):
        if request.path[1:] in failing:
            return web.Response(status=500)
        response = web.WebSocketResponse()
        await response.prepare(request)
        await response.receive()
        return response

    address = await cluster.serve_http(respond)
    return lambda name: Resource(name, kind="websocket", url=f"ws://{address}/{name}")


async def start_full_pair(cluster, failing):
    """Return node b, which has room for one websocket. The only room on node a is used by one that works."""
    socket = await serve(cluster, failing)
    _, b = await cluster.start_pair(lambda drm: None)
    await b.budgets.set(GROUP, connections_per_node=1)
    await b.add(socket("good"))
    await b.uncordon("b")
    await b.add(socket("bad"))
    return b


async def count_tokens(drm, seconds):
    tokens = set()
    for _ in range(seconds):
        tokens.add(drm.resource("bad")["token"])
        await asyncio.sleep(1)
    return len(tokens - {None})


@with_cluster
async def test_resource_leaves_a_full_node_ever_less_often_until_it_works(cluster):
    failing = {"bad"}
    drm = await start_full_pair(cluster, failing)
    token = drm.resource("good")["token"]

    assert 4 <= await count_tokens(drm, 190) <= 6
    failing.clear()
    await asyncio.sleep(60)

    assert (drm.resource("bad")["holder"], drm.resource("bad")["state"]) == ("b", "open")
    assert drm.resource("good")["token"] == token


@with_cluster
async def test_resource_stays_on_a_full_node_until_the_other_is_uncordoned(cluster):
    failing = {"bad"}
    drm = await start_full_pair(cluster, failing)
    await drm.cordon("b")
    await asyncio.sleep(40)
    failing.clear()

    assert await count_tokens(drm, 30) == 1
    await drm.uncordon("b")
    await asyncio.sleep(20)
    assert drm.resource("bad")["state"] == "open"


@with_cluster
async def test_used_up_sessions_are_logged_and_a_higher_limit_helps(cluster):
    failing = {"bad"}
    socket, drm = await serve(cluster, failing), await cluster.start_node(lambda drm: None)
    await drm.budgets.set(GROUP, sessions_per_day=5)
    await drm.add(socket("bad"))
    await asyncio.sleep(30)
    failing.clear()
    await drm.budgets.set(GROUP, sessions_per_day=10)
    await asyncio.sleep(2)

    [low, ended], [used] = cluster.logged("budget.sessions_low"), cluster.logged("budget.sessions_used")
    assert f"{GROUP} has used 4 of its 5" in low
    assert f"{GROUP} has used 5 of its 5" in used
    assert f"{GROUP} has enough sessions again" in ended
    assert drm.resource("bad")["state"] == "open"
