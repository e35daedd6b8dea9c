"""Futures on which handlers wait for a checkpoint or a watermark to be committed."""

import asyncio
from collections.abc import Iterable

from pydrm.errors import Fenced

Waiter = asyncio.Future[None]

# How many handlers resume per loop iteration. If all handlers of a log entry resumed together, their allocations would
# be live at the same time and trigger a useless garbage collection for every entry.
RESOLVE_BATCH = 8


def resolve(waiters: list[Waiter]) -> None:
    """Resolve *waiters* in batches, spread over several iterations of the event loop."""
    for waiter in waiters[:RESOLVE_BATCH]:
        if not waiter.done():
            waiter.set_result(None)
    if len(waiters) > RESOLVE_BATCH:
        asyncio.get_running_loop().call_soon(resolve, waiters[RESOLVE_BATCH:])


def fail(waiters: Iterable[Waiter], detail: str) -> None:
    """Fail all *waiters* with `Fenced(detail)`."""
    for waiter in waiters:
        if not waiter.done():
            waiter.set_exception(Fenced(detail))
