"""
Keeps CPython from pausing the engine's thread for long while a node runs in this process.

A node that cannot renew its lease in time loses it. A thread returning from a system call waits a whole switch interval
for the GIL, so the interval is reduced to `SWITCH_INTERVAL_S`. It must not be raised even briefly, since the engine may
lose the GIL just then. The interval is process-wide, and is restored when the last node stops.

The garbage collector is left alone: `gc.freeze` would also keep the app's objects, and so leak its cyclic garbage.

`GilYield` makes a busy app's loop yield the GIL to the node's threads.

A thread that waits for the GIL requests it only after a whole switch interval in which the lock was never released
(`take_gil` in CPython's ceval_gil). A busy loop releases the lock at each system call, and reacquires it before the
waiting thread is awake. So the engine may wait for tenths of a second, whatever the interval is.

    Rule 1.  While the process is busy, the app's loop sleeps briefly every `INTERVAL_S`, so that waiting threads get
             the GIL.
    Rule 2.  If the engine has work then, the app's loop waits until that is done, for `WAIT_MAX_S` at most.
    Rule 3.  The engine never waits for the app's loop.
    Rule 4.  An idle process wakes no loop for this: the engine checks the CPU time when it is awake anyway.
"""

import asyncio
import contextlib
import selectors
import sys
import threading
import time
from queue import Empty, SimpleQueue

SWITCH_INTERVAL_S = 0.0005

INTERVAL_S = 0.01
# Long enough for another core to wake up.
SLEEP_S = 0.0001
WAIT_MAX_S = 0.01

# A process is busy if it has used this fraction of a core during `BUSY_FOR_S`. On a loaded machine it may not get much
# more.
BUSY_FRACTION = 0.2
BUSY_FOR_S = 0.05


class _SwitchInterval:
    """The process's switch interval, shared by all its nodes."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._nodes = 0
        self._before_s = self._own_s = 0.0

    def shorten(self) -> None:
        """Limit the interval to `SWITCH_INTERVAL_S`, until a matching call to `restore`."""
        with self._lock:
            self._nodes += 1
            if self._nodes > 1:
                return
            self._before_s = sys.getswitchinterval()
            if self._before_s > SWITCH_INTERVAL_S:
                sys.setswitchinterval(SWITCH_INTERVAL_S)
            self._own_s = sys.getswitchinterval()

    def restore(self) -> None:
        """Undo one `shorten`. The last one restores the interval, unless the app has changed it in the meantime."""
        with self._lock:
            self._nodes -= 1
            if not self._nodes and self._before_s > self._own_s == sys.getswitchinterval():
                sys.setswitchinterval(self._before_s)


switch_interval = _SwitchInterval()


class GilYield(selectors.DefaultSelector):
    """A selector for the engine's loop that tracks whether that loop has work."""

    def __init__(self, app: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._app = app
        self._closed = False
        self._works = False
        self._yields = False
        self._waiter: SimpleQueue[None] | None = None
        self._measured = (time.monotonic(), time.process_time())
        self._was_busy = False

    # --- on the engine's thread --------------------------------------------------------------------------------------

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if not self._yields and self._is_busy():
            self._yields = True
            with contextlib.suppress(RuntimeError):  # the app's loop is closed
                self._app.call_soon_threadsafe(self._yield_gil)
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

    def _yield_gil(self) -> None:
        if self._closed or not self._is_busy():
            self._yields = False
            return
        time.sleep(SLEEP_S)
        # Set before `_works` is read, so that the end of the work is not missed. Not an Event, which has a lock.
        waiter: SimpleQueue[None] = SimpleQueue()
        self._waiter = waiter
        if self._works:
            with contextlib.suppress(Empty):
                waiter.get(timeout=WAIT_MAX_S)
        self._waiter = None
        self._app.call_later(INTERVAL_S, self._yield_gil)

    # --- on the app's loop while it yields, otherwise on the engine's thread ------------------------------------------

    def _is_busy(self) -> bool:
        now, (since, used_before_s) = time.monotonic(), self._measured
        if now - since >= BUSY_FOR_S:
            used_s = time.process_time()
            self._measured = (now, used_s)
            self._was_busy = used_s - used_before_s > BUSY_FRACTION * (now - since)
        return self._was_busy
