"""A delivery that is cancelled while its webhook is held is not lost. In virtual time."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Webhook
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def start(cluster, requests, attempts, **fields):
    """Start a node with a webhook whose receiver never responds to the first request."""

    async def respond(request):
        requests.append(request.headers["webhook-id"])
        if len(requests) == 1:
            await asyncio.Event().wait()
        return web.Response()

    async def record(attempt):
        attempts.append((attempt.outcome, attempt.summary))

    drm = await cluster.start_node(lambda drm: drm.on_attempt(record))
    url = f"http://{await cluster.serve_http(respond)}/"
    await drm.add(Webhook("hook", url=url, topics="#", secret="whsec_" + "A" * 32, allow=["127.0.0.1/32"], **fields))
    return drm


def cancel_delivery():
    [task] = [task for task in asyncio.all_tasks() if task.get_name() == "pydrm deliver hook"]
    task.cancel()


@with_cluster
async def test_cancelled_request_is_failing_and_follows_the_schedule(cluster):
    drm = await start(cluster, requests := [], attempts := [], retry_schedule=[15])
    await drm.publish("orders", 1, event_id="e1")
    await asyncio.sleep(1)

    cancel_delivery()
    await asyncio.sleep(10)

    row = drm.resource("hook")
    assert (requests, row["state"], row["cause"]) == (["e1"], "retrying", "the request was interrupted")
    await asyncio.sleep(10)
    assert (requests, drm.resource("hook")["state"]) == (["e1", "e1"], "open")
    assert attempts == [("retry", "the request was interrupted"), ("delivered", "")]


@with_cluster
async def test_cancelled_request_is_a_dead_letter_with_at_most_once(cluster):
    drm = await start(cluster, requests := [], attempts := [], delivery="at_most_once")
    await drm.publish("orders", 1, event_id="e1")
    await asyncio.sleep(1)

    cancel_delivery()
    await asyncio.sleep(15)

    assert (requests, attempts) == (["e1"], [("dead_letter", "the request was interrupted")])
    assert len(await drm.webhooks.failed()) == 1


@pytest.mark.costly
@pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])
@with_cluster
async def test_delivery_that_is_cancelled_before_its_request_is_queued_again(cluster, delivery):
    drm = await start(cluster, requests := ["earlier"], attempts := [], delivery=delivery, budget="slow")
    await drm.budgets.set("slow", requests_per_second=0.1)
    await asyncio.sleep(40)
    for id in ("e1", "e2"):
        await drm.publish("orders", 1, event_id=id)
    await asyncio.sleep(1)
    assert requests == ["earlier", "e1"]

    cancel_delivery()
    await asyncio.sleep(30)

    assert (requests, attempts) == (["earlier", "e1", "e2"], [("delivered", "")] * 2)
