"""`Probe`: measures how long the engine's loop was blocked, and how long the garbage collector ran."""

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from pydrm.engine import SystemHost
from pydrm.engine.runtime.host import LoopThread

__all__ = ["Probe"]

PERIOD_S = 0.005


class Probe(SystemHost):
    """A node host that also samples the engine's loop 200 times a second, from `begin` to `end`."""

    def __init__(self, *, begun: bool = False) -> None:
        """*begun*: whether to sample from the start of the loop."""
        super().__init__()
        self._begun = begun
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = self._collecting_since_s = 0.0
        self._stall_s = self._collection_s = 0.0
        gc.callbacks.append(self._on_gc)

    def run_aside(self, main: Callable[[], Coroutine[Any, Any, None]], name: str) -> LoopThread:
        async def probed() -> None:
            self._loop = asyncio.get_running_loop()
            if self._begun:
                self._begin()
            await main()

        return super().run_aside(probed, name)

    def begin(self) -> None:
        assert self._loop is not None
        self._loop.call_soon_threadsafe(self._begin)

    async def end(self) -> Mapping[str, float]:
        """Return the longest times since `begin`, in milliseconds."""
        assert self._loop is not None
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._end(), self._loop))
        return {"stall_ms": self._stall_s * 1000, "collection_ms": self._collection_s * 1000}

    def _begin(self) -> None:
        self._stall_s = self._collection_s = 0.0
        self._due_s = time.monotonic()
        self._check()

    async def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._stall_s = max(self._stall_s, time.monotonic() - self._due_s)

    def _check(self) -> None:
        assert self._loop is not None
        now_s = time.monotonic()
        self._stall_s = max(self._stall_s, now_s - self._due_s)
        self._due_s = now_s + PERIOD_S
        self._timer = self._loop.call_later(PERIOD_S, self._check)

    def _on_gc(self, phase: str, info: Mapping[str, int]) -> None:
        now_s = time.monotonic()
        if phase == "start":
            self._collecting_since_s = now_s
        else:
            self._collection_s = max(self._collection_s, now_s - self._collecting_since_s)
