"""A move with `overlap` of a custom handler that reads from an SDK's buffer. In virtual time."""

import asyncio
import itertools

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def move(cluster, *, callback_s, backlog=0, every_s=999, redelivered=False, wait_s=4, blocks=False):
    """Move the feed from node a. Return how many of its messages were handled before the move, and in all."""
    buffers = {"a": asyncio.Queue(), "b": asyncio.Queue()}
    saved = []

    def register(drm):
        @drm.on_message("save", on_error="retry")
        async def save(message):
            if blocks:
                cluster.clock.advance(callback_s)
            else:
                await asyncio.sleep(callback_s)
            saved.append(message.data)

        @drm.handler("sdk")
        async def read(hold):
            deliver = hold.deliverer("save", redelivered=redelivered)
            hold.ready()
            while True:
                await deliver(await buffers[hold.node].get())
                await asyncio.sleep(0)

    async def send():
        for number in itertools.count(1):
            buffers["a"].put_nowait(number)
            if number >= backlog:
                await asyncio.sleep(every_s)

    _, b = await cluster.start_pair(register, close_timeout=2)
    await b.add(Resource("feed", kind="sdk", overlap=True))
    await asyncio.sleep(1)
    await b.uncordon("b")
    sending = asyncio.create_task(send())
    await asyncio.sleep(0.1)
    before = len(saved)
    await b.move("feed", "b")
    await asyncio.sleep(wait_s)
    sending.cancel()
    assert b.resources()[0]["holder"] == "b"
    return before, len(saved)


@pytest.mark.costly
@pytest.mark.parametrize("blocks", [False, True])
@with_cluster
async def test_backlog_that_is_left_in_the_sdk_is_logged(cluster, blocks):
    _, handled = await move(cluster, callback_s=0.01, backlog=1000, blocks=blocks, wait_s=9)

    (warning,) = cluster.logged("callback.abandoned")
    assert handled < 1000 and "at least" in warning
    assert "may be lost" in warning


@pytest.mark.costly
@with_cluster
async def test_backlog_behind_a_hung_callback_is_logged(cluster):
    await move(cluster, callback_s=999, backlog=1000, wait_s=9)

    assert "at least 1" in cluster.logged("callback.abandoned")[-1]


@pytest.mark.costly
@with_cluster
async def test_short_backlog_is_delivered(cluster):
    _, handled = await move(cluster, callback_s=0.01, backlog=80)

    assert (handled, cluster.logged("callback.abandoned")) == (80, [])


@pytest.mark.costly
@pytest.mark.parametrize(("callback_s", "every_s"), [(0.001, 0.002), (0.08, 0.1), (1.5, 999), (0.01, 999)])
@with_cluster
async def test_handler_that_keeps_up_moves_at_once_and_logs_no_loss(cluster, callback_s, every_s):
    before, handled = await move(cluster, callback_s=callback_s, every_s=every_s)

    assert handled - before <= 1 + 0.3 / every_s
    assert cluster.logged("callback.abandoned") == []


@with_cluster
async def test_redelivered_backlog_is_left_to_the_next_holder(cluster):
    _, handled = await move(cluster, callback_s=0.01, backlog=1000, redelivered=True)

    assert handled < 50 and cluster.logged("callback.abandoned") == []
