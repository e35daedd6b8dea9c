"""`EarlyClose`: handlers that wait for a renewal. tests/simulation covers the closing."""

from __future__ import annotations

import asyncio
import math
from types import SimpleNamespace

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
