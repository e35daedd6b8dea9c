"""`delay_stop`, on real nodes in virtual time."""

import asyncio
import gc
import math
import weakref

import pytest

from pydrm import Resource, delay_stop
from pydrm.system.stop_delays import delaying_tasks
from tests.scenarios.built_in_kinds.cluster import with_cluster


def delayed_by(work):
    delay_stop(task := asyncio.create_task(work, name="saving"))
    return task


@with_cluster
async def test_stop_waits_for_the_task_but_the_handover_does_not(cluster):
    opened = asyncio.Queue()

    async def handler(hold):
        hold.ready()
        opened.put_nowait(hold.node)
        await asyncio.Future()

    a, b = await cluster.start_pair(lambda drm: drm.handler("bot", handler))
    await a.add(Resource("bot", kind="bot"))
    await b.uncordon("b")
    task = delayed_by(asyncio.sleep(10))

    stopping = asyncio.create_task(a.stop())
    holders = [await opened.get(), await opened.get()]
    was_done_at_handover = task.done()
    await stopping

    assert holders == ["a", "b"]
    assert (was_done_at_handover, task.done()) == (False, True)
    assert cluster.logged("node.stop_overdue") == []


@with_cluster
async def test_stop_waits_for_a_task_that_starts_meanwhile(cluster):
    a, _ = await cluster.start_pair(lambda drm: None)

    async def start_another():
        await asyncio.sleep(8)
        return delayed_by(asyncio.sleep(8))

    first = delayed_by(start_another())
    await a.stop()

    assert first.result().done()


@with_cluster
async def test_stop_gives_up_at_drain_timeout_without_cancelling(cluster):
    a, _ = await cluster.start_pair(lambda drm: None, drain_timeout=7)
    task, now = delayed_by(asyncio.sleep(600)), asyncio.get_running_loop().time
    began_at = now()

    await a.stop()

    assert now() - began_at == pytest.approx(7, abs=0.1)
    assert not task.done() and not task.cancelling()
    [text] = cluster.logged("node.stop_overdue")
    assert "1 task: saving" in text
    task.cancel()


@with_cluster
async def test_result_is_the_time_that_a_stop_has_left(cluster):
    a, _ = await cluster.start_pair(lambda drm: None, drain_timeout=7)
    before = delay_stop(task := asyncio.create_task(asyncio.sleep(5)))

    stopping = asyncio.create_task(a.stop())
    await asyncio.sleep(3)
    during = delay_stop(task)
    await stopping

    assert [before, during, delay_stop(task)] == [math.inf, pytest.approx(4, abs=0.1), math.inf]


def test_task_counts_only_on_its_loop_and_is_then_forgotten():
    async def on_another_loop():
        return delaying_tasks()

    async def main():
        task = delayed_by((may_end := asyncio.Event()).wait())
        assert delaying_tasks() == [task]
        assert await asyncio.to_thread(asyncio.run, on_another_loop()) == []
        may_end.set()
        await task
        return weakref.ref(task)

    task = asyncio.run(main())
    gc.collect()

    assert task() is None


def test_coroutine_is_rejected():
    with pytest.raises(TypeError, match="create_task, not coroutine"):
        delay_stop(work := asyncio.sleep(0))
    work.close()
