"""
`Waiter`: a handler that waits until something of it is in the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from pydrm.errors import Fenced

Waiter = asyncio.Future[None]

# How many handlers go on in one turn of the loop. If all handlers of an entry did, all objects that they make would
# exist at the same time. Then Python's collector would run for each entry and find nothing to collect.
RESOLVED_AT_ONCE = 8


def resolve(waiters: list[Waiter]) -> None:
    """Let *waiters* go on, some now and the others in the next turns of the loop."""
    for waiter in waiters[:RESOLVED_AT_ONCE]:
        if not waiter.done():
            waiter.set_result(None)
    if len(waiters) > RESOLVED_AT_ONCE:
        asyncio.get_running_loop().call_soon(resolve, waiters[RESOLVED_AT_ONCE:])


def fail(waiters: Iterable[Waiter], detail: str) -> None:
    """Raise `Fenced` in all *waiters*, with *detail* as its text."""
    for waiter in waiters:
        if not waiter.done():
            waiter.set_exception(Fenced(detail))
