"""`EarlyClose`: handlers that wait for a renewal. tests/simulation covers the closing."""

from __future__ import annotations

import asyncio
import math
from types import SimpleNamespace

from pydrm.agent.lease.early_close import EarlyClose
from pydrm.agent.lease.lease import Lease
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
