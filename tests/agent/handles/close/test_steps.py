"""What a handle still does in each phase of its close."""

import asyncio

import pytest

from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.status.life_cycle import Phase
from pydrm.agent.handles.work.feed import Feed
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.testing.held.handle import Held
from tests.agent.handles.handlers import SlowToClose, forever, in_virtual_time, logged_runs, start
from tests.support.waiting import until


async def opened():
    held = Held(kind := SlowToClose(), Resource("r1", kind="slow"))
    await held.until_open()
    return held, kind


def test_only_the_checkpoint_of_a_graceful_close_is_final(monkeypatch):
    """A final checkpoint discards the watermark, so the next holder would repeat what an interrupted handler did."""
    final = []
    monkeypatch.setattr(Held, "note", lambda *arguments, parting: final.append(parting))

    async def scenario():
        held, kind = await opened()
        held.hold.note_checkpoint(1)
        release = asyncio.create_task(held.release(60))
        await until(lambda: kind.cancellations)
        held.hold.note_checkpoint(2)
        held.handle.force_close()
        held.hold.note_checkpoint(3)
        kind.may_exit.set()
        await release

    asyncio.run(scenario())

    assert final == [False, True, False]


def test_closing_handle_takes_no_requests_and_reports_nothing():
    async def scenario():
        held, kind = await opened()
        release = asyncio.create_task(held.release(60))
        await until(lambda: kind.cancellations)

        assert (held.hold.valid, held.handle.valid) == (True, False)

        held.hold.retrying("lost")
        held.handle.reconnect("requested")
        await held.release(60)
        kind.may_exit.set()
        await release

        assert (held.conditions, kind.runs, kind.cancellations) == ([Condition.OPEN], 1, 1)

    asyncio.run(scenario())


@pytest.mark.parametrize("phase", [Phase.RUNNING, Phase.RESTARTING])
def test_force_close_revokes_and_cancels_once_and_ends_a_restart(phase):
    async def scenario():
        held, kind = await opened()
        if phase is Phase.RESTARTING:
            held.handle.reconnect("requested")
            await until(lambda: kind.cancellations)
        assert held.handle.phase is phase
        before = kind.cancellations

        for _ in range(2):
            held.handle.force_close()
            assert not held.hold.valid
            await asyncio.sleep(0)
        kind.may_exit.set()
        await asyncio.wait({held.task})

        assert (kind.runs, kind.cancellations - before, held.task.cancelled()) == (1, 1, True)

    asyncio.run(scenario())


@pytest.mark.parametrize(("extension_s", "flushed"), [(None, False), (10, True)])
@in_virtual_time
async def test_on_released_outlasts_the_close_timeout_only_if_no_holder_is_waiting(extension_s, flushed):
    hooks, log = HoldHooks(), []

    @hooks.on_released
    async def flush(hold):
        await asyncio.sleep(5)
        log.append("flushed")

    _, handle = await start(logged_runs(log), hooks=hooks)
    await asyncio.sleep(1)
    if extension_s is not None:
        handle.extend_release(asyncio.get_running_loop().time() + extension_s)

    await handle.end(2.0)

    assert log == ["begins", "closed", *["flushed"] * flushed]


@in_virtual_time
async def test_extension_for_on_released_does_not_apply_to_the_handler():
    _, handle = await start(logged_runs(log := [], closes_in_s=5))
    await asyncio.sleep(1)
    handle.extend_release(asyncio.get_running_loop().time() + 10)

    await handle.end(2.0)

    assert log == ["begins"]


@in_virtual_time
async def test_release_waits_for_a_queued_message_whose_callback_has_not_begun():
    class Draining(Feed):
        HAS_QUEUE = is_draining = True

    log = []

    async def script(hold):
        context_of(hold).inbox.feed_opens(Draining())
        hold.ready()
        await asyncio.sleep(1.5)
        log.append("delivered")
        context_of(hold).inbox.feed_closes()
        await forever()

    _, handle = await start(script)
    await asyncio.sleep(1)

    await handle.end(2.0, hook_timeout_s=2.0)

    assert log == ["delivered"]


@in_virtual_time
async def test_agent_offers_no_closing_handle():
    cluster, handle = await start(logged_runs([]))
    await asyncio.sleep(1)

    cluster.remove("r")
    await asyncio.sleep(0.1)

    assert handle.context.hold.valid
    assert cluster.nodes["a"].agent.handle("r", handle.token) is None
