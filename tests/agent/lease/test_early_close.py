"""`EarlyClose`: handlers that wait for a renewal. tests/scenarios/simulation covers the closing."""

import asyncio
import math
from types import SimpleNamespace

import pytest

from pydrm.agent.lease.early_close import EarlyClose
from pydrm.agent.lease.lease import Lease
from tests.agent.agent_cluster import LoopClock
from tests.agent.scripted import in_virtual_time
from tests.engine.loops import on_a_loop


@on_a_loop
async def test_renewal_restarts_the_waiting_handlers_except_cancelled_ones():
    lease = Lease()
    lease.close_at = 0.0
    early = EarlyClose(lease, SimpleNamespace(now=lambda: 1.0))
    early.add(7, lambda: None)  # its timer is pending when the first handler begins to wait
    cancelled, waiting = [asyncio.create_task(early.until_renewed()) for _ in range(2)]
    await asyncio.sleep(0)
    assert not waiting.done()

    cancelled.cancel()
    lease.close_at = math.inf
    await waiting

    assert cancelled.cancelled()


@in_virtual_time
async def test_handlers_restart_in_batches_soon_after_a_renewal_and_a_new_one_queues_behind_them():
    """Thousands at once would delay the next renewal, but a slow restart prolongs their gap."""
    lease, clock, started = Lease(), LoopClock(), []
    lease.close_at = 0.0
    early = EarlyClose(lease, clock)

    async def start(number):
        await early.until_renewed()
        started.append(number)

    async with asyncio.TaskGroup() as tasks:
        for number in range(100):
            tasks.create_task(start(number))
        await asyncio.sleep(1)
        lease.close_at = math.inf
        tasks.create_task(start(100))
        await asyncio.sleep(0.3)

        assert started == list(range(101))


@in_virtual_time
async def test_handler_is_not_cancelled_early_in_the_last_moment_of_the_lease():
    """The cancellation at the deadline would then interrupt its close."""
    lease, clock, cancelled = Lease(), LoopClock(), []
    lease.close_at, lease.deadline = 0.0, clock.now() + lease.margin_s / 4

    EarlyClose(lease, clock).add(7, lambda: cancelled.append(7))
    await asyncio.sleep(1)

    assert cancelled == []


@in_virtual_time
async def test_handlers_that_keep_arriving_do_not_postpone_the_restart():
    lease = Lease()
    lease.close_at = 0.0
    early = EarlyClose(lease, LoopClock())

    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(early.until_renewed())
        await asyncio.sleep(0.01)
        lease.close_at = math.inf
        for _ in range(10):
            tasks.create_task(early.until_renewed())
            await asyncio.sleep(0.01)

        assert first.done()


@in_virtual_time
async def test_handler_starts_at_once_under_a_lease_that_is_on_time():
    clock = LoopClock()
    began_at = clock.now()

    await EarlyClose(Lease(), clock).until_renewed()

    assert clock.now() == began_at


@pytest.mark.parametrize(
    ("is_late", "has_exited", "is_recorded"), [(True, False, True), (True, True, False), (False, False, False)]
)
@in_virtual_time
async def test_early_close_is_recorded_only_if_a_handler_is_closed(is_late, has_exited, is_recorded):
    """A node on a slow link gives up its lease because of this record."""
    lease, clock = Lease(), LoopClock()
    lease.close_at, lease.deadline = clock.now() + (0.3 if is_late else 5), math.inf
    early = EarlyClose(lease, clock)
    early.add(7, lambda: None)
    await asyncio.sleep(0.1)
    if has_exited:
        early.discard(7)

    await asyncio.sleep(1)

    assert (lease.closed_early_at > 0) == is_recorded


@pytest.mark.parametrize("is_cancelled", [False, True])
@in_virtual_time
async def test_handler_counts_as_closed_early_for_as_long_as_it_waits(is_cancelled):
    lease, clock = Lease(), LoopClock()
    lease.close_at = 0.0
    waiting = asyncio.create_task(EarlyClose(lease, clock).until_renewed())
    await asyncio.sleep(0.1)
    if is_cancelled:
        waiting.cancel()

    await asyncio.sleep(1)

    assert (lease.closed_early_at > clock.now() - 0.5) != is_cancelled
