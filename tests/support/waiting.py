"""
Wait helpers for tests with real servers, processes and threads. Their timeouts are long enough that only a hang hits
them.

A test that waits for a passing state misses it on a busy machine. With `PYDRM_LATE=SECONDS`, the helpers poll only at
that interval, so such a test fails on any machine.
"""

import asyncio
import gc
import os
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

__all__ = [
    "LATE_S",
    "PATIENCE_S",
    "SteadyClock",
    "SteadyLoop",
    "assert_cancellable",
    "collect_garbage",
    "poll_interval",
    "until",
    "wait_until",
]

# A busy machine may be twenty times slower than a quiet one. This is less than `timeout` in setup.cfg, so a wait
# fails with its own message before pytest ends the test.
PATIENCE_S = 100.0

LATE_S = float(os.environ.get("PYDRM_LATE") or 0)


class SteadyClock:
    """A `Clock` that skips pauses of the process. It must be read at least ten times a second to keep up."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._now_s = self._read_at = time.monotonic()

    def now(self) -> float:
        with self._lock:
            before, self._read_at = self._read_at, time.monotonic()
            self._now_s += min(self._read_at - before, 0.1)
            return self._now_s

    def wall(self) -> float:
        return time.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class SteadyLoop(asyncio.SelectorEventLoop):
    """An event loop on which a pause of the process makes no timeout expire."""

    def __init__(self) -> None:
        self.clock = SteadyClock()
        super().__init__()

    def time(self) -> float:
        return self.clock.now()


async def until(condition: Callable[[], object], problem: Callable[[], str] = str) -> None:
    """
    Wait until *condition* is true; *problem* describes why it is not.

    Polls every 2 ms at first and less often later, because five tests wait in parallel and each poll costs CPU time.
    """
    began_s = time.monotonic()
    try:
        async with asyncio.timeout(PATIENCE_S):
            while not condition():
                waited_s = time.monotonic() - began_s
                await asyncio.sleep(poll_interval(min(max(waited_s / 50, 0.002), 0.05)))
    except TimeoutError as error:
        error.add_note(problem())
        raise


def wait_until(condition: Callable[[], object], problem: Callable[[], str] = str) -> None:
    """Block until *condition* is true; *problem* describes why it is not."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline_s, problem()
        time.sleep(poll_interval(0.02))


def poll_interval(usual_s: float) -> float:
    """Return how long a wait sleeps between two polls. In virtual time, a busy machine cannot make it late."""
    is_virtual = getattr(asyncio._get_running_loop(), "is_virtual", False)
    return usual_s if is_virtual else max(usual_s, LATE_S)


def collect_garbage() -> None:
    """Run a full collection. `gc.collect` returns at once while another thread is in the middle of a collection."""

    def collected() -> bool:
        before = gc.get_stats()[2]["collections"]
        gc.collect()
        return gc.get_stats()[2]["collections"] > before

    wait_until(collected)


async def assert_cancellable(start: Callable[[], Coroutine[Any, Any, object]], steps: int = 60) -> None:
    """Cancel a new `start()` after each number of event loop iterations below *steps*. It must never carry on."""
    for step in range(steps):
        task = asyncio.create_task(start())
        for _ in range(step):
            await asyncio.sleep(0)
        was_running = task.cancel()
        for _ in range(steps):
            await asyncio.sleep(0)
        is_lost = was_running and not task.cancelled()
        while task.cancel():
            await asyncio.sleep(0)
        assert not is_lost, f"a cancellation after {step} iterations was lost"
        if not was_running:
            task.result()
