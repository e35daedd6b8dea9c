"""Many customers' polls of one URL, while it fails for all or for some. By the server's record, in virtual time."""

import asyncio
import contextlib
from collections import Counter

import pytest
from aiohttp import web

from pydrm import HttpPoll
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow

CUSTOMERS = [f"c{number}" for number in range(20)]


class Provider:
    """
    Holds each request for *wait_s*, and then responds with a new body.

    Attributes:
        faults: For each customer that fails, the seconds until it gets 502.
        busy: The customers that always have news at once.
        waiting: The customers whose requests are being held.
    """

    def __init__(self, wait_s=0):
        self.faults = {}
        self.busy = set()
        self.waiting = set()
        self.requests = Counter()
        self._wait_s = wait_s
        self._interrupted = asyncio.Event()

    async def start(self, cluster, ids=CUSTOMERS, **fields):
        async def sign(request):
            request.headers["Authorization"] = f"Bearer token-of-{request.resource.id}"

        drm = await cluster.start_node(lambda drm: drm.on_request("sign")(sign))
        self.fields = {
            "url": f"http://{await cluster.serve_http(self.respond)}",
            "headers": {"Account": "{id}"},
            **fields,
        }
        await drm.add([HttpPoll(id, **self.fields) for id in ids])
        return drm

    async def outage(self, seconds):
        self._interrupted.set()
        await asyncio.sleep(seconds)
        self._interrupted.clear()

    async def respond(self, request):
        id = request.headers["Account"]
        self.requests[id] += 1
        if id in self.faults:
            await asyncio.sleep(self.faults[id])
            return web.Response(status=502)
        self.waiting.add(id)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._interrupted.wait(), 0 if id in self.busy else self._wait_s)
        self.waiting.discard(id)
        return web.Response(status=502 if self._interrupted.is_set() else 200, text=str(self.requests[id]))


@pytest.mark.parametrize(
    ("wait_s", "after_s", "fields"),
    [
        (50, 6, {"interval": 0.1, "timeout": 60, "on_request": "sign"}),
        (25, 30, {"interval": 0.1}),
        (25, 6, {"interval": 1}),
        (25, 35, {"interval": 5}),
    ],
)
@with_cluster
async def test_long_polls_resume_within_seconds_of_a_502(cluster, wait_s, after_s, fields):
    provider = Provider(wait_s)
    drm = await provider.start(cluster, **fields)
    await asyncio.sleep(after_s)

    await provider.outage(0.2)
    assert not provider.waiting

    await asyncio.sleep(4 + fields["interval"])
    assert provider.waiting == set(CUSTOMERS)
    await asyncio.sleep(wait_s + 1)
    assert {(row["state"], row["failing_since"]) for row in drm.resources()} == {("open", None)}


@with_cluster
async def test_long_polls_resume_after_each_502_beside_a_customer_that_keeps_failing(cluster):
    provider = Provider(50)
    provider.faults["c0"] = 0
    await provider.start(cluster, interval=0.1, timeout=60)

    for _ in range(4):
        await asyncio.sleep(15)
        assert provider.waiting == set(CUSTOMERS[1:])
        await provider.outage(0.2)


@with_cluster
async def test_long_polls_only_send_probes_in_a_long_outage_and_then_resume_together(cluster):
    provider = Provider(50)
    await provider.start(cluster, interval=0.1, timeout=60)
    await asyncio.sleep(6)
    provider.requests.clear()

    await provider.outage(60)
    assert provider.requests.total() == 5

    await asyncio.sleep(8)
    assert provider.waiting == set(CUSTOMERS)


@with_cluster
async def test_busy_customer_does_not_wait_for_the_news_of_quiet_ones(cluster):
    provider = Provider(50)
    provider.busy.add("c0")
    await provider.start(cluster, interval=0.1, timeout=60)
    await asyncio.sleep(6)
    # It recovers last, so that a quiet customer is the probe.
    provider.faults["c0"] = 3
    await asyncio.sleep(0.5)

    await provider.outage(0.2)
    provider.faults.clear()
    provider.requests.clear()

    await asyncio.sleep(10)
    assert provider.requests["c0"] > 10


@with_cluster
async def test_slow_errors_release_the_long_polls_only_once(cluster):
    provider = Provider(50)
    await provider.start(cluster, interval=0.1, timeout=60)
    await asyncio.sleep(6)
    provider.requests.clear()

    provider.faults = dict.fromkeys(CUSTOMERS, 3)
    await provider.outage(60)
    assert provider.requests.total() <= len(CUSTOMERS) + 5

    provider.faults.clear()
    await asyncio.sleep(30)
    assert provider.waiting == set(CUSTOMERS)


@pytest.mark.parametrize(("count", "fault_s", "interval"), [(5, 100, 1), (5, 100, 10), (7, 0, 2), (1, 0, 30)])
@with_cluster
async def test_failing_customers_do_not_mark_the_others_as_failing(cluster, count, fault_s, interval):
    provider = Provider()
    provider.faults = {f"bad{number}": fault_s for number in range(count)}
    healthy = CUSTOMERS[:4]
    drm = await provider.start(cluster, healthy, interval=interval, timeout=5, on_request="sign")
    await asyncio.sleep(3)

    await drm.add([HttpPoll(id, **provider.fields | {"interval": 0.5}) for id in provider.faults])

    for _ in range(160):
        await asyncio.sleep(0.25)
        assert {(row["state"], row["failing_since"]) for row in map(drm.resource, healthy)} == {("open", None)}
    assert all(drm.resource(id)["failing_since"] for id in provider.faults)
    assert min(provider.requests[id] for id in healthy) >= 40 / interval


@pytest.mark.parametrize("fields", [{}, {"on_request": "sign"}, {"timeout": 60}])
@pytest.mark.parametrize(("interval", "later_fault_s"), [(10, 0), (2, 100)])
@with_cluster
async def test_ordinary_polls_only_send_probes_in_an_outage_and_show_it(cluster, fields, interval, later_fault_s):
    """The number of probes doesn't depend on that of the polls."""
    provider = Provider()
    drm = await provider.start(cluster, interval=interval, **fields)
    await asyncio.sleep(8)
    provider.faults = dict.fromkeys(CUSTOMERS, 0)
    await asyncio.sleep(4)
    provider.requests.clear()

    provider.faults = dict.fromkeys(CUSTOMERS, later_fault_s)
    await asyncio.sleep(56)
    assert 1 <= provider.requests.total() <= 10
    blocked = [row for row in drm.resources() if row["id"] not in provider.requests]
    assert all(row["failing_since"] or "other polls of this URL" in row["detail"] for row in blocked)

    await asyncio.sleep(15)
    assert all(row["failing_since"] and "other polls" not in row["detail"] for row in drm.resources())


@pytest.mark.parametrize("fault_s", [3, 100])
@with_cluster
async def test_frequent_polls_of_a_slow_server_only_send_probes_in_an_outage(cluster, fault_s):
    """Like those of long polls, their requests last longer than their interval."""
    provider = Provider(2.5)
    await provider.start(cluster, interval=2)
    await asyncio.sleep(15)
    provider.requests.clear()

    provider.faults = dict.fromkeys(CUSTOMERS, fault_s)
    await provider.outage(60)

    assert 1 <= provider.requests.total() <= 10


@with_cluster
async def test_long_polls_resume_within_seconds_once_their_server_accepts_connections(cluster):
    provider = Provider(25)
    port = cluster.cleanups.enter_context(Ports()).reserve()
    drm = await provider.start(cluster, url=f"http://127.0.0.1:{port}", interval=0.1)
    await asyncio.sleep(2)
    assert {row["cause"] for row in drm.resources()} == {"the server refused the connection"}

    server = await asyncio.get_running_loop().create_server(web.Server(provider.respond), "127.0.0.1", port)
    cluster.cleanups.callback(server.close)

    await asyncio.sleep(5)
    assert provider.waiting == set(CUSTOMERS)
    await asyncio.sleep(26)
    assert {row["state"] for row in drm.resources()} == {"open"}
