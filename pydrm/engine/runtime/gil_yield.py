"""
`GilYield`: has a busy app's loop let the node's threads run.

A thread that waits for the interpreter's lock demands it only after a whole switch interval in which the lock was never
released (`take_gil` in CPython's ceval_gil). A busy loop releases the lock at each system call, and has it back before
the waiting thread is awake. So the engine may wait for tenths of a second, whatever the interval is.

    Rule 1.  While the process is busy, the app's loop sleeps for a moment each `EVERY_S`. Waiting threads get the lock.
    Rule 2.  If the engine has work then, the app's loop waits until that is done, for `WAIT_MOST_S` at most.
    Rule 3.  The engine never waits for the app's loop.
    Rule 4.  An idle process wakes no loop for this: the engine looks at the processor time when it is awake anyway.
"""

from __future__ import annotations

import asyncio
import contextlib
import selectors
import time
from queue import Empty, SimpleQueue

EVERY_S = 0.01
# Long enough for another core to wake up.
SLEEP_S = 0.0001
WAIT_MOST_S = 0.01

# A process is busy if it has used this part of a core during `BUSY_FOR_S`. On a crowded machine it gets little more.
BUSY_PART = 0.2
BUSY_FOR_S = 0.05


class GilYield(selectors.DefaultSelector):
    """The selector of the engine's loop, which knows when that loop has work."""

    def __init__(self, app: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._app = app
        self._closed = False
        self._works = False
        self._gives_way = False
        self._waiter: SimpleQueue[None] | None = None
        self._measured = (time.monotonic(), time.process_time())
        self._was_busy = False

    # --- on the engine's thread --------------------------------------------------------------------------------------

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if not self._gives_way and self._is_busy():
            self._gives_way = True
            with contextlib.suppress(RuntimeError):  # the app's loop is closed
                self._app.call_soon_threadsafe(self._give_way)
        if timeout != 0:
            self._rest()
        ready = super().select(timeout)
        self._works = True
        return ready

    def close(self) -> None:
        self._closed = True
        self._rest()
        super().close()

    def _rest(self) -> None:
        self._works = False
        if (waiter := self._waiter) is not None:
            waiter.put(None)

    # --- on the app's loop -------------------------------------------------------------------------------------------

    def _give_way(self) -> None:
        if self._closed or not self._is_busy():
            self._gives_way = False
            return
        time.sleep(SLEEP_S)
        # Set before `_works` is read, so that the end of the work is not missed. Not an Event, which has a lock.
        waiter: SimpleQueue[None] = SimpleQueue()
        self._waiter = waiter
        if self._works:
            with contextlib.suppress(Empty):
                waiter.get(timeout=WAIT_MOST_S)
        self._waiter = None
        self._app.call_later(EVERY_S, self._give_way)

    # --- on the app's loop while it gives way, else on the engine's thread -------------------------------------------

    def _is_busy(self) -> bool:
        now, (since, used_before_s) = time.monotonic(), self._measured
        if now - since >= BUSY_FOR_S:
            used_s = time.process_time()
            self._measured = (now, used_s)
            self._was_busy = used_s - used_before_s > BUSY_PART * (now - since)
        return self._was_busy
