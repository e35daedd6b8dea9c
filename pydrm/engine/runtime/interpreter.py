"""
Keeps the interpreter from stopping the engine's thread for long, while a node runs in this process.

A node that does not come to renew its lease loses it. Two things of CPython stop a thread that has little to do, when
the app's threads have much to do:

    The interpreter's lock   A thread that comes back from a system call waits for the lock for a whole switch interval.
                             So that is made shorter: `SWITCH_INTERVAL_S`. It must not be longer even for a moment: the
                             engine may lose the lock in that moment. `right_of_way` has what no interval mends.
    The collector            A full run looks at every object, and all threads wait: half a second and more with
                             thousands of connections. So objects that survived a full run are left out of the
                             following ones (`gc.freeze`) for `LOOK_AT_ALL_S`. New objects are looked at sooner
                             (`FULL_RUN_AFTER`), while there are few: a run takes some 30 ms while tens of thousands of
                             resources are added. Runs for the youngest objects come later (`RUN_AFTER`): most of what
                             is made while a connection opens is free by then without them.

Both are settings of the whole process. They are put back when the last node has stopped.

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
import gc
import selectors
import sys
import threading
import time
from queue import Empty, SimpleQueue
from typing import Any

SWITCH_INTERVAL_S = 0.0005
LOOK_AT_ALL_S = 600.0

# The thresholds of the collector, usually 700, 10 and 10: after how many new objects it runs, after how many of these
# runs one looks at the middle generation too, and after how many of those a full one follows.
RUN_AFTER = 5000
MIDDLE_RUN_AFTER = 1
FULL_RUN_AFTER = 1

# Python 3.12 freezes some hundred objects by itself; an app that calls `gc.freeze` has thousands.
FROZEN_BY_PYTHON_MAX = 1000


EVERY_S = 0.01
# Long enough for another core to wake up.
SLEEP_S = 0.0001
WAIT_MOST_S = 0.01

# A process is busy if it has used this part of a core during `BUSY_FOR_S`. On a crowded machine it gets little more.
BUSY_PART = 0.2
BUSY_FOR_S = 0.05


class _Pauses:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._nodes = 0
        self._switch_interval_s = 0.0
        self._freezes = False
        self._thresholds = self._own_thresholds = gc.get_threshold()
        self._looked_at_all_s = 0.0

    def tune_gc(self) -> None:
        with self._lock:
            self._nodes += 1
            if self._nodes > 1:
                return
            self._switch_interval_s = sys.getswitchinterval()
            if self._switch_interval_s > SWITCH_INTERVAL_S:
                sys.setswitchinterval(SWITCH_INTERVAL_S)
            # An app that freezes objects itself, such as before it forks, has its own plan.
            self._freezes = gc.get_freeze_count() <= FROZEN_BY_PYTHON_MAX
            if self._freezes:
                self._looked_at_all_s = time.monotonic()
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
                # Those that the app has changed meanwhile stay.
                now = zip(gc.get_threshold(), self._own_thresholds, self._thresholds, strict=True)
                gc.set_threshold(*[before if is_now == own else is_now for is_now, own, before in now])
                gc.unfreeze()

    def _on_collection(self, phase: str, info: dict[str, Any]) -> None:
        if info["generation"] != 2:
            return
        if phase == "stop":
            # Nothing of it is garbage now.
            gc.freeze()
        elif time.monotonic() - self._looked_at_all_s >= LOOK_AT_ALL_S:
            self._looked_at_all_s = time.monotonic()
            gc.unfreeze()


def _rarer(youngest: int, middle: int, full: int) -> tuple[int, int, int]:
    """Return the thresholds of the collector while a node runs, in place of those that the app had."""
    # 0 switches the collector off.
    youngest = max(youngest, RUN_AFTER) if youngest else 0
    # Python 3.14 has no third one, and its second one means something else.
    return (youngest, min(middle, MIDDLE_RUN_AFTER), min(full, FULL_RUN_AFTER)) if full else (youngest, middle, full)


_pauses = _Pauses()


def tune_gc() -> None:
    """Keep pauses short until `restore_gc` was called as often."""
    _pauses.tune_gc()


def restore_gc() -> None:
    """Undo one `tune_gc`; the last one restores the settings that the process had."""
    _pauses.restore_gc()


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
