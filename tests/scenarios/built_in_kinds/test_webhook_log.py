"""What a failing receiver adds to the logs."""

import asyncio
import itertools

import pytest
from aiohttp import web

from pydrm import Webhook
from tests.handlers.webhook.customer import Receiver, hook
from tests.handlers.webhook.deliveries import SECRET
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


async def publish(drm, events, every_s):
    for number in range(events):
        await drm.publish("orders", number)
        await asyncio.sleep(every_s)


@pytest.mark.parametrize(
    ("statuses", "fields", "expected"),
    [
        ([404], {}, ["webhook.failing"]),
        ([404], {"delivery": "at_most_once"}, ["webhook.failing"]),
        ([404], {"disable_after": 60}, ["webhook.failing", "webhook.paused"]),
        ([500, 200, 200], {}, []),
        ([200, 500, 500, 500], {}, []),
        ([500, 500, 200], {"delivery": "at_most_once"}, []),
    ],
)
@with_cluster
async def test_only_a_receiver_that_keeps_failing_is_logged(cluster, statuses, fields, expected):
    responses = itertools.cycle(statuses)

    async def respond(request):
        return web.Response(status=next(responses))

    drm = await cluster.start_node(lambda drm: None)
    await drm.add(hook(f"http://{await cluster.serve_http(respond)}/", **fields))
    await publish(drm, 8, 10)

    assert [record.event_name for record in cluster.records] == expected
    assert all(record.resource == "hook" and "HTTP 404" in record.getMessage() for record in cluster.records)


@with_cluster
async def test_concurrent_410s_log_one_pause(cluster):
    receiver, drm = Receiver(to_events=(410, {}), takes_s=2), await cluster.start_node(lambda drm: None)
    await drm.add(hook(f"http://{await cluster.serve_http(receiver.respond)}/"))
    await publish(drm, 3, 0)
    await asyncio.sleep(5)

    assert len(receiver.events) == 3
    assert [record.event_name for record in cluster.records] == ["webhook.paused"]


@pytest.mark.parametrize(("fields", "events"), [({}, 1), ({"retry_schedule": []}, 2)])
@with_cluster
async def test_blocked_address_is_logged_once_although_each_node_tries_it(cluster, fields, events):
    receiver = Receiver()
    url = f"http://{await cluster.serve_http(receiver.respond)}/private".replace("127.0.0.1", "localhost")
    _, b = await cluster.start_pair(lambda drm: None)
    await b.add(Webhook("hook", url=url, topics="#", secret=SECRET, **fields))
    await b.uncordon("b")
    await publish(b, events, 35)

    [warning] = cluster.logged("webhook.failing")
    assert "allow" in warning
    assert "private" not in warning
    assert (b.holds("hook"), receiver.events) == (True, [])


@with_cluster
async def test_warnings_are_limited_across_hosts_and_quote_no_path(cluster):
    async def redirect(request):
        return web.Response(status=308, headers={"Location": f"{request.path}/"})

    drm = await cluster.start_node(lambda drm: None)
    for number in range(12):
        url = f"http://{await cluster.serve_http(redirect)}/private"
        await drm.add(Webhook(f"r{number}", url=url, topics="#", secret=SECRET, allow=["127.0.0.1"]))
    await publish(drm, 1, 10)

    assert len(cluster.logged("webhook.failing")) == 10
    assert "private" not in str(cluster.logged("webhook.failing"))
