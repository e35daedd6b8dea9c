"""What a release, a restart or a late renewal waits for, and what must not outlast a run of the handler."""

import asyncio

import pytest

from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.app_code.run import CURRENT_RUN
from pydrm.core.state.records.assignments import Condition
from pydrm.errors import Permanent
from tests.agent.handles.handlers import forever, logged_runs, no_route
from tests.agent.handles.one_handle import OneHandle
from tests.agent.scripted import in_virtual_time, raising, working


def logged_flush(log):
    async def flush(*_):
        log.append("flushing")
        await asyncio.sleep(1)
        log.append("flushed")

    return flush


@pytest.mark.parametrize("has_deliverer", [False, True])
@pytest.mark.parametrize("reason", ["release", "reconnect"])
@in_virtual_time
async def test_before_close_finishes_before_the_handler_is_cancelled(reason, has_deliverer):
    one = OneHandle(logged_runs(log := [], closes_in_s=0), working)
    await one.at(1)
    one.hold.before_close(logged_flush(log))
    if has_deliverer:
        one.hold.deliverer("store")

    if reason == "release":
        await one.release()
    else:
        one.handle.reconnect()

    await one.at(10)
    assert log == ["begins", "flushing", "flushed", "closed"]


@in_virtual_time
async def test_force_close_cancels_before_close_although_the_handler_is_slow_to_close():
    """The next holder may already be open."""
    one = OneHandle(logged_runs(log := [], closes_in_s=1.5))
    await one.at(1)
    one.hold.before_close(logged_flush(log))
    release = asyncio.create_task(one.release())
    await one.at(1.1)

    one.handle.force_close()

    await release
    assert log == ["begins", "flushing", "fenced"]


@in_virtual_time
async def test_before_close_is_not_called_once_the_handler_closes_for_a_late_renewal():
    one = OneHandle(logged_runs(log := [], closes_in_s=1), guarded=False)
    await one.at(1)
    one.hold.before_close(logged_flush(log))
    one.delay_renewal()
    await one.at(1.6)

    await one.release()

    assert log == ["begins", "closed"]


@in_virtual_time
async def test_before_close_is_not_called_after_a_callback_has_failed_the_handler():
    async def fail(message):
        message.fail(Permanent("revoked"))

    one = OneHandle(logged_runs(log := []), callback=fail)
    await one.at(1)
    one.hold.before_close(logged_flush(log))

    await one.hold.deliverer("store")("goodbye")

    await one.at(10)
    assert log == ["begins", "closed"]


@in_virtual_time
async def test_handler_does_not_start_if_a_release_has_begun_during_on_assigned():
    hooks = HoldHooks()

    @hooks.on_assigned
    async def load(hold):
        hold.before_close(forever)
        await asyncio.sleep(2)

    one = OneHandle(working, hooks=hooks)
    await one.at(1)

    await one.release()

    assert one.runs == []


@in_virtual_time
async def test_on_released_may_use_the_close_timeout():
    hooks, log = HoldHooks(), []
    hooks.on_released(logged_flush(log))
    one = OneHandle(working, hooks=hooks)
    await one.at(1)

    await one.release()

    assert log == ["flushing", "flushed"]


@pytest.mark.parametrize(("script", "calls"), [(working, 1), (raising(no_route), 0)], ids=["running", "backing off"])
@in_virtual_time
async def test_checkpoint_is_not_final_if_a_release_interrupts_the_handler_after_it(script, calls):
    """A final checkpoint discards the watermark, so the next holder would repeat the interrupted action."""
    one = OneHandle(script)
    await one.at(1)

    await one.release()

    assert one.checkpoints.not_final.call_count == calls


@in_virtual_time
async def test_handler_that_exits_when_it_is_force_closed_is_not_stuck():
    one = OneHandle(logged_runs([], closes_in_s=999))
    await one.at(1)

    await one.release()

    assert (one.task.done(), one.conditions) == (True, [Condition.OPEN])


@in_virtual_time
async def test_late_renewal_does_not_interrupt_the_close_for_a_release():
    one = OneHandle(logged_runs(log := [], closes_in_s=1), guarded=False)
    await one.at(1)
    release = asyncio.create_task(one.release())
    await one.at(1.1)

    one.delay_renewal()

    await release
    assert log == ["begins", "closed"]


@pytest.mark.parametrize(("guarded", "runs"), [(True, 1), (False, 0)])
@in_virtual_time
async def test_only_a_guarded_handler_starts_while_the_lease_is_about_to_expire(guarded, runs):
    one = OneHandle(working, guarded=guarded)
    one.delay_renewal()

    await one.at(1)
    assert len(one.runs) == runs

    one.renew()
    await one.at(2)
    assert len(one.runs) == 1


@pytest.mark.parametrize("has_deliverer", [False, True])
@in_virtual_time
async def test_task_of_a_run_keeps_an_unguarded_handler_in_the_fence_until_it_has_ended(has_deliverer):
    """It may still use the handler's client, so a lost lease must end the process."""

    async def slow_to_cancel():
        try:
            await forever()
        finally:
            await asyncio.sleep(5)

    one = OneHandle(raising(no_route, open_s=2), guarded=False)
    await one.at(1)
    one.handle.spawn(slow_to_cancel())
    if has_deliverer:
        one.hold.deliverer("store")

    await one.at(6)
    assert one.fence.needs_exit(one.hold.token)

    await one.at(8)
    assert one.fence.tokens() == []


@in_virtual_time
async def test_sender_belongs_to_the_run_that_a_reconnect_during_the_backoff_has_started():
    """`guard_ports` only guards the sockets of code that belongs to a run."""
    runs = []

    async def note_run():
        runs.append(CURRENT_RUN.get())

    async def send(hold):
        await note_run()
        await one.handle.spawn(note_run())
        await working(hold)

    one = OneHandle(raising(no_route), send, guarded=False)
    await one.at(1)

    one.handle.reconnect()

    await one.at(2)
    of_handler, of_sender = runs
    assert of_sender is of_handler is not None
