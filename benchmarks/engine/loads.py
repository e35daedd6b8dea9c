"""Makes requests one after the other, or many at the same time, and measures them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

__all__ = ["batches", "flood", "one_by_one"]

T = TypeVar("T")


async def one_by_one(request: Callable[[], Awaitable[object]], count: int, seconds: float) -> list[float]:
    """Make *count* requests, or as many as there is time for; return the milliseconds of each."""
    took_ms: list[float] = []
    ends_s = time.monotonic() + seconds
    while len(took_ms) < count and time.monotonic() < ends_s:
        began_s = time.monotonic()
        await request()
        took_ms.append((time.monotonic() - began_s) * 1000)
    return took_ms


async def flood(request: Callable[[], Awaitable[object]], window: int, seconds: float) -> float:
    """Return the requests per second, with *window* of them in flight."""
    began_s = time.monotonic()
    answered = 0

    async def go_on() -> None:
        nonlocal answered
        while time.monotonic() - began_s < seconds:
            await request()
            answered += 1

    await asyncio.gather(*(go_on() for _ in range(window)))
    return answered / (time.monotonic() - began_s)


async def batches(
    add: Callable[[Sequence[T]], Awaitable[object]], things: Sequence[T], size: int, window: int
) -> float:
    """Return the items per second, with *size* in each request and *window* requests in flight."""
    began_s = time.monotonic()
    parts = iter([things[start : start + size] for start in range(0, len(things), size)])

    async def go_on() -> None:
        for part in parts:
            await add(part)

    await asyncio.gather(*(go_on() for _ in range(window)))
    return len(things) / (time.monotonic() - began_s)
