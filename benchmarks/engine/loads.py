"""Load generators for sequential and concurrent requests."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence

__all__ = ["batches", "flood", "one_by_one"]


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
    completed = 0

    async def send_requests() -> None:
        nonlocal completed
        while time.monotonic() - began_s < seconds:
            await request()
            completed += 1

    await asyncio.gather(*(send_requests() for _ in range(window)))
    return completed / (time.monotonic() - began_s)


async def batches[T](
    add: Callable[[Sequence[T]], Awaitable[object]], items: Sequence[T], size: int, window: int
) -> float:
    """Return the items per second, with *size* in each request and *window* requests in flight."""
    began_s = time.monotonic()
    parts = iter([items[start : start + size] for start in range(0, len(items), size)])

    async def send_requests() -> None:
        for part in parts:
            await add(part)

    await asyncio.gather(*(send_requests() for _ in range(window)))
    return len(items) / (time.monotonic() - began_s)
