"""
Keeps CPython from pausing the engine's thread for long while a node runs in this process.

A node that cannot renew its lease in time loses it. Two CPython mechanisms stall a mostly idle thread when the app's
threads are busy:

    The GIL                  A thread returning from a system call waits a whole switch interval for the GIL, so the
                             interval is reduced to `SWITCH_INTERVAL_S`. It must not be raised even briefly, since the
                             engine may lose the GIL just then. `GilYield` handles the cases that no interval fixes.
    The collector            A full collection scans every object and stops all threads, for half a second or more with
                             thousands of connections. Survivors of a full collection are therefore frozen (`gc.freeze`)
                             for `UNFREEZE_EVERY_S`. Full collections run more often (`FULL_RUN_AFTER`), while there are
                             few new objects: one takes about 30 ms while tens of thousands of resources are being
                             added. Young collections run less often (`RUN_AFTER`), because most objects created while a
                             connection opens are freed without them.

Both settings are process-wide. They are restored when the last node stops.

`GilYield` makes a busy app's loop yield the GIL to the node's threads.

A thread that waits for the GIL requests it only after a whole switch interval in which the lock was never released
(`take_gil` in CPython's ceval_gil). A busy loop releases the lock at each system call, and reacquires it before the
waiting thread is awake. So the engine may wait for tenths of a second, whatever the interval is.

    Rule 1.  While the process is busy, the app's loop sleeps briefly every `EVERY_S`, so that waiting threads get the
             GIL.
    Rule 2.  If the engine has work then, the app's loop waits until that is done, for `WAIT_MOST_S` at most.
    Rule 3.  The engine never waits for the app's loop.
    Rule 4.  An idle process wakes no loop for this: the engine checks the CPU time when it is awake anyway.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import selectors
import sys
import threading
import time
from queue import Empty, SimpleQueue
from typing import Any

SWITCH_INTERVAL_S = 0.0005
UNFREEZE_EVERY_S = 600.0

# The GC thresholds, by default 700, 10 and 10: allocations per young collection, young collections per middle one, and
# middle collections per full one.
RUN_AFTER = 5000
MIDDLE_RUN_AFTER = 1
FULL_RUN_AFTER = 1

# Python 3.12 freezes some hundred objects by itself; an app that calls `gc.freeze` has thousands.
FROZEN_BY_PYTHON_MAX = 1000


EVERY_S = 0.01
# Long enough for another core to wake up.
SLEEP_S = 0.0001
WAIT_MOST_S = 0.01

# A process is busy if it has used this fraction of a core during `BUSY_FOR_S`. On a loaded machine it may not get much
# more.
BUSY_PART = 0.2
BUSY_FOR_S = 0.05


class _Tuning:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._nodes = 0
        self._switch_interval_s = 0.0
        self._freezes = False
        self._thresholds = self._own_thresholds = gc.get_threshold()
        self._unfrozen_at = 0.0

    def tune_gc(self) -> None:
        with self._lock:
            self._nodes += 1
            if self._nodes > 1:
                return
            self._switch_interval_s = sys.getswitchinterval()
            if self._switch_interval_s > SWITCH_INTERVAL_S:
                sys.setswitchinterval(SWITCH_INTERVAL_S)
            # Leave the collector alone if the app freezes objects itself, for example before forking.
            self._freezes = gc.get_freeze_count() <= FROZEN_BY_PYTHON_MAX
            if self._freezes:
                self._unfrozen_at = time.monotonic()
                gc.callbacks.append(self._on_collection)
                self._thresholds = gc.get_threshold()
                self._own_thresholds = _rarer(*self._thresholds)
                gc.set_threshold(*self._own_thresholds)

    def restore_gc(self) -> None:
        with self._lock:
            self._nodes -= 1
            if self._nodes:
                return
            if self._switch_interval_s > SWITCH_INTERVAL_S:
                sys.setswitchinterval(self._switch_interval_s)
            if self._freezes:
                gc.callbacks.remove(self._on_collection)
                # Keep any thresholds that the app has changed in the meantime.
                now = zip(gc.get_threshold(), self._own_thresholds, self._thresholds, strict=True)
                gc.set_threshold(*[before if is_now == own else is_now for is_now, own, before in now])
                gc.unfreeze()

    def _on_collection(self, phase: str, info: dict[str, Any]) -> None:
        if info["generation"] != 2:
            return
        if phase == "stop":
            # All remaining objects are live now.
            gc.freeze()
        elif time.monotonic() - self._unfrozen_at >= UNFREEZE_EVERY_S:
            self._unfrozen_at = time.monotonic()
            gc.unfreeze()


def _rarer(youngest: int, middle: int, full: int) -> tuple[int, int, int]:
    """Return the GC thresholds to use while a node runs, given the app's."""
    # 0 switches the collector off.
    youngest = max(youngest, RUN_AFTER) if youngest else 0
    # Python 3.14 has no third one, and its second one means something else.
    return (youngest, min(middle, MIDDLE_RUN_AFTER), min(full, FULL_RUN_AFTER)) if full else (youngest, middle, full)


_tuning = _Tuning()


def tune_gc() -> None:
    """Tune the interpreter for short pauses, until a matching call to `restore_gc`."""
    _tuning.tune_gc()


def restore_gc() -> None:
    """Undo one `tune_gc`; the last one restores the settings that the process had."""
    _tuning.restore_gc()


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
                waiter.get(timeout=WAIT_MOST_S)
        self._waiter = None
        self._app.call_later(EVERY_S, self._yield_gil)

    # --- on the app's loop while it yields, otherwise on the engine's thread ------------------------------------------

    def _is_busy(self) -> bool:
        now, (since, used_before_s) = time.monotonic(), self._measured
        if now - since >= BUSY_FOR_S:
            used_s = time.process_time()
            self._measured = (now, used_s)
            self._was_busy = used_s - used_before_s > BUSY_PART * (now - since)
        return self._was_busy
