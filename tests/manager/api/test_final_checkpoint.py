"""Which checkpoint of a closing handler reaches the next holder, and whether it discards the watermark."""

import asyncio
import contextlib

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def resumed_after_move(cluster, first_run):
    """Move the resource while a sender runs for 3 s. Return the next checkpoint, and whether a watermark follows it."""
    resumed = asyncio.Queue()

    async def handler(hold):
        hold.ready()
        if hold.node == "b":
            resumed.put_nowait((hold.last_checkpoint, hold.last_watermark > 0))
            await asyncio.Future()
        hold.on_send(lambda data: asyncio.sleep(3, sending.set()))
        await sending.wait()
        await asyncio.sleep(1)
        await first_run(hold)

    sending = asyncio.Event()
    a, b = await cluster.start_pair(lambda drm: drm.handler("job", handler))
    await a.add(Resource("job", kind="job"))
    await b.uncordon("b")
    await asyncio.sleep(1)
    send = asyncio.create_task(a.send("job", "data"))
    await sending.wait()
    await a.move("job", "b")
    await asyncio.gather(send, return_exceptions=True)
    return await resumed.get()


@pytest.mark.parametrize("ends", [asyncio.Future, lambda: asyncio.sleep(0)], ids=["is cancelled", "returns"])
@with_cluster
async def test_checkpoint_is_not_final_if_an_action_follows(cluster, ends):
    """Only the watermark records that action, so the next holder would repeat it."""

    async def first_run(hold):
        hold.note_checkpoint("before the action")
        await hold.raise_watermark(cluster.clock.wall())
        await ends()

    assert await resumed_after_move(cluster, first_run) == ("before the action", True)


@with_cluster
async def test_checkpoint_is_not_final_if_the_handler_is_then_interrupted(cluster):
    async def first_run(hold):
        await hold.raise_watermark(cluster.clock.wall())
        hold.note_checkpoint("during the action")
        await asyncio.Future()

    assert await resumed_after_move(cluster, first_run) == ("during the action", True)


@pytest.mark.parametrize("ends", [asyncio.Future, lambda: asyncio.sleep(0)], ids=["is cancelled", "returns"])
@with_cluster
async def test_checkpoint_at_the_exit_is_final(cluster, ends):
    async def first_run(hold):
        await hold.raise_watermark(cluster.clock.wall())
        try:
            await ends()
        finally:
            hold.note_checkpoint("after the action")

    assert await resumed_after_move(cluster, first_run) == ("after the action", False)


@with_cluster
async def test_checkpoint_after_close_timeout_replaces_the_final_one(cluster):
    async def first_run(hold):
        await hold.raise_watermark(cluster.clock.wall())
        for position in ("cancelled", "force-closed"):
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Future()
            hold.note_checkpoint(position)

    assert await resumed_after_move(cluster, first_run) == ("force-closed", True)
