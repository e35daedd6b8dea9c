"""A feed of 50 messages per second with a bounded queue, beside a neighbour's bursts. It runs in virtual time."""

import asyncio

import pytest

from tests.handlers.delivery.busy_node import BusyNode
from tests.scenarios.built_in_kinds.cluster import with_cluster

PER_S = 50
COUNT = 500
ONCE = 99

each_kind = pytest.mark.parametrize("kind", ["websocket", "http_stream", "redis_pubsub"])


async def run_feed(cluster, kind, queue, awaits_s, *, together=1, burst=180, every_s=ONCE, when_full="drop_oldest"):
    """Return the node, and for each call how many newer messages had been sent."""

    async def work(message):
        lags.append(sent - 1 - message.data)
        await asyncio.sleep(awaits_s[message.data % len(awaits_s)])

    options = {} if kind == "redis_pubsub" else {"when_full": when_full}
    node = await BusyNode(cluster, kind).start(queue=queue, **options)
    node.work = work
    await node.add_neighbours(1)
    now = cluster.clock.now
    lags = []
    sent = 0
    began_at = now()
    burst_at = began_at + 1
    while sent < COUNT:
        if now() >= burst_at:
            burst_at += every_s
            await node.send_backlogs(burst)
        first = sent
        sent = (int((now() - began_at) * PER_S / together + 1e-6) + 1) * together
        await node.send(range(first, sent))
        await asyncio.sleep(began_at + sent / PER_S - now())
    return node, lags


@pytest.mark.costly
@each_kind
@pytest.mark.parametrize(("queue", "await_s"), [(1, 0.1), (10, 0.022), (100, 0.1)])
@with_cluster
async def test_slow_callback_gets_fresh_messages_again_after_a_neighbours_burst(cluster, kind, queue, await_s):
    _, lags = await run_feed(cluster, kind, queue, [await_s])

    assert max(lags[-20:]) <= queue


@pytest.mark.costly
@each_kind
@pytest.mark.parametrize("queue", [16, 100])
@with_cluster
async def test_repeated_bursts_do_not_add_up(cluster, kind, queue):
    """Eleven messages arrive during each burst, and five during a call."""
    _, lags = await run_feed(cluster, kind, queue, [0.1], burst=20, every_s=1)

    assert max(lags[-30:]) <= queue + 11 + 5


@pytest.mark.costly
@with_cluster
async def test_slow_callback_still_disconnects_after_a_neighbours_burst(cluster):
    node, _ = await run_feed(cluster, "websocket", 16, [0.025], when_full="disconnect")

    assert node.connections[0].is_closing()


@pytest.mark.sampled(every=12)
@each_kind
@pytest.mark.parametrize(
    ("queue", "awaits_s", "feed"),
    [
        (1, [0.012], {}),
        (4, [0.005] * 9 + [0.07], {}),
        (16, [0.012], {"together": 10}),
        (16, [0.008], {"together": 10, "burst": 50, "every_s": 2}),
    ],
)
@with_cluster
async def test_callback_that_keeps_up_loses_nothing(cluster, kind, queue, awaits_s, feed):
    node, _ = await run_feed(cluster, kind, queue, awaits_s, **feed)
    await asyncio.sleep(2)

    assert (node.handled[:COUNT], node.lost) == ([*range(COUNT)], 0)
