"""An attempt that fails or is cancelled before it has a result returns its probe, its slot and its place in a queue."""

import asyncio
import contextlib
from unittest import mock

import pytest
from aiohttp import web

from pydrm import HttpPoll, Resource, Temporary, Webhook, Websocket
from pydrm.agent.pacing.scheduler import HandleScheduler
from pydrm.handlers.base import Shared
from pydrm.handlers.http_poll.circuit_breakers import FAILURES_MAX
from pydrm.handlers.webhook.probes import Probes
from pydrm.testing.simulation.publishing import SECRET
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.failure_rules.third_party import ThirdParty


async def start_server(cluster, status):
    """Return a server with a `url`, a `status` that can be changed, and the statuses of its `responses`."""
    server = mock.Mock(status=status, responses=[])

    async def respond(request):
        server.responses.append(server.status)
        return web.Response(status=server.status)

    server.url = f"http://{await cluster.serve_http(respond)}"
    return server


async def hang(argument=None):
    await asyncio.Event().wait()


def webhook(server, **fields):
    return Webhook("r", url=server.url, allow=["127.0.0.1"], topics="orders", secret=SECRET, **fields)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["hook raises", "removed"])
@with_cluster
async def test_probe_of_a_circuit_breaker(cluster, ending):
    """The next probe doesn't wait for the timeout of one that was never sent."""
    server = await start_server(cluster, 500)
    probe = asyncio.Future()

    async def sign(request):
        if len(server.responses) > FAILURES_MAX and not probe.done():
            probe.set_result(request.resource.id)
            if ending == "removed":
                await asyncio.Event().wait()
            raise ValueError("no token")

    drm = await cluster.start_node(lambda drm: drm.on_request("sign")(sign), drain_timeout=1)
    await drm.add([HttpPoll(id, url=server.url, interval=10, timeout=300, on_request="sign") for id in "xy"])
    prober = await asyncio.wait_for(probe, 100)

    server.status = 200
    if ending == "removed":
        await drm.remove(prober)
    await asyncio.sleep(40)

    assert 200 in server.responses


@with_cluster
async def test_probe_of_a_webhook(cluster, monkeypatch):
    probes = Probes(is_down=False)
    monkeypatch.setattr("pydrm.handlers.webhook.health.Probes", lambda is_down: probes)
    sign = mock.AsyncMock(side_effect=Temporary("no key", delay=60))
    server = await start_server(cluster, 200)
    drm = await cluster.start_node(lambda drm: drm.on_request("sign")(sign))
    await drm.add(webhook(server, on_request="sign"))

    await drm.publish("orders", {})
    await asyncio.sleep(1)

    assert sign.await_count == 1
    assert probes._began_at == {}


@pytest.mark.slow
@with_cluster
async def test_failed_request_does_not_keep_a_webhook_on_its_node(cluster):
    server = await start_server(cluster, 403)
    _, b = await cluster.start_pair(lambda drm: None)
    await b.add(webhook(server))
    await b.uncordon("b")

    await b.publish("orders", {})
    await asyncio.sleep(10)
    server.status = 200
    await asyncio.sleep(20)

    assert server.responses == [403, 403, 200]


@with_cluster
async def test_place_of_a_request_that_waits_for_a_cooldown(cluster):
    async def feed(hold):
        hold.ready("idle")
        hold.hold_back(60)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(hold.may_request(), 5)
        await asyncio.Event().wait()

    drm = await cluster.start_node(lambda drm: drm.handler(feed))
    await drm.add(Resource("r", kind="feed", budget="vendor"))
    await asyncio.sleep(4)
    assert "vendor" in drm.resource("r")["detail"]

    await asyncio.sleep(4)

    assert drm.resource("r")["detail"] == "idle"
    assert drm._node.agent._limiter._request_queues._queues == {}


@with_cluster
async def test_permit_of_a_reconnect_that_meets_a_cooldown(cluster):
    """Two servers share a budget. While one is rate limited, the other gets both connections."""
    limited, other = (ThirdParty("websocket", None) for _ in range(2))
    drm = await cluster.start_node(lambda drm: None, budgets={"127.0.0.1": {"connections": 2}})
    for server, ids in ((limited, "wx"), (other, "yz")):
        fields = await server.start()
        cluster.cleanups.callback(server.close)
        await drm.add([Websocket(id, **fields) for id in ids])
        await asyncio.sleep(5)

    limited.status = 429
    for id in "wx":
        await drm.reconnect(id)
        await asyncio.sleep(5)

    assert len(limited.requests) == 3
    assert len(other.accepted) == 2


@with_cluster
async def test_share_of_a_refresh(cluster):
    """Calls share a request to the holder, which ends when the last of them is cancelled."""
    server = await start_server(cluster, 200)
    drm = await cluster.start_node(lambda drm: drm.on_request("hang")(hang))
    await drm.add(HttpPoll("r", url=server.url, interval=60, on_request="hang"))
    refresh = asyncio.create_task(drm.refresh("r", timeout=60))
    await asyncio.sleep(1)
    [request] = [task for task in asyncio.all_tasks() if task.get_name() == "pydrm refresh r"]

    refresh.cancel()
    await asyncio.sleep(1)

    assert request.cancelled()


@pytest.mark.costly
@with_cluster
async def test_thread_of_a_hook(cluster):
    """`reconnect` cancels a callback that hangs, but only while the resource has no call in a thread."""
    errors = [ValueError("no token")]
    calls = []

    def register(drm):
        @drm.on_request("sign")
        def sign(request):
            if errors:
                raise errors.pop()

        @drm.on_message("store")
        async def store(response):
            calls.append(response.status)
            await asyncio.Event().wait()

    server = await start_server(cluster, 200)
    drm = await cluster.start_node(register, drain_timeout=1)
    await drm.add(HttpPoll("r", url=server.url, interval=5, on_request="sign", on_change="store"))
    await asyncio.sleep(15)

    await drm.reconnect("r")
    await asyncio.sleep(10)

    assert calls == [200, 200]


@pytest.mark.parametrize("error", [ValueError, asyncio.CancelledError])
@with_cluster
async def test_share_of_a_client(cluster, error):
    clients = Shared()

    async with clients.use("route", mock.AsyncMock) as client:
        with pytest.raises(error):
            async with clients.use("route", mock.AsyncMock):
                raise error
        client.close.assert_not_awaited()

    client.close.assert_awaited_once()


@with_cluster
async def test_share_of_the_webhook_client(cluster, monkeypatch):
    close = mock.AsyncMock()
    monkeypatch.setattr("pydrm.handlers.webhook.http_poster.HttpPoster.close", close)
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(webhook(await start_server(cluster, 200)))
    await asyncio.sleep(1)

    await drm.remove("r")
    await asyncio.sleep(1)

    close.assert_awaited_once()


@with_cluster
async def test_request_to_retry_now(cluster):
    """A resource has one at a time, so one that remained would swallow the next."""
    server = await start_server(cluster, 404)
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(HttpPoll("r", url=server.url, interval=3600))
    await asyncio.sleep(10)

    for _ in range(2):
        await drm.resume("r")
        await asyncio.sleep(10)

    assert server.responses == [404] * 3


@with_cluster
async def test_place_of_a_cancelled_send(cluster):
    """After a rejection, the queue waits for every outstanding response."""

    async def line(hold):
        hold.on_send(hang)
        hold.ready()
        await hang()

    drm = await cluster.start_node(lambda drm: drm.handler(line))
    await drm.add(Resource("r", kind="line"))
    send = asyncio.create_task(drm.send("r", "hello"))
    await asyncio.sleep(1)
    queue = drm._node.relay._send_queues._queues["r"]
    assert queue._outstanding == 1

    send.cancel()
    await asyncio.sleep(1)

    assert queue._outstanding == 0


@with_cluster
async def test_slot_of_a_close_that_is_stuck(cluster, monkeypatch):
    one = {"close_concurrency": 1}
    monkeypatch.setattr("pydrm.agent.agent.HandleScheduler", lambda **limits: HandleScheduler(**limits | one))
    cancelled = set()
    may_exit = asyncio.Event()

    async def stubborn(hold):
        hold.ready()
        while not may_exit.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await may_exit.wait()
            cancelled.add(hold.resource.id)

    drm = await cluster.start_node(lambda drm: drm.handler("stubborn", guarded=True)(stubborn))
    cluster.cleanups.callback(may_exit.set)
    await drm.add([Resource(id, kind="stubborn") for id in "xy"])
    await asyncio.sleep(1)

    await drm.remove("x", "y")
    await asyncio.sleep(20)

    assert cancelled == {"x", "y"}
