"""
Tests on a real event loop.
"""

import asyncio
import functools
from collections.abc import Callable, Coroutine

from tests.support.waiting import PATIENCE_S


def on_a_loop(test: Callable[..., Coroutine[None, None, None]]) -> Callable[..., None]:
    """Let pytest run *test*, a coroutine function."""

    @functools.wraps(test)
    def run(*arguments: object, **fixtures: object) -> None:
        async def limited() -> None:
            async with asyncio.timeout(PATIENCE_S):
                await test(*arguments, **fixtures)

        asyncio.run(limited())

    return run
