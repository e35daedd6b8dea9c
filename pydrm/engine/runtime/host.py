"""
`Host`: the machine of a node. A simulated host lets a whole cluster run in one thread.

Everything that is not a function of a node's inputs comes from here: time, random numbers, the disk, a second loop
beside the app's, and the end of the process.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import random
import resource
import secrets
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from itertools import count
from typing import Any, Protocol

from pydrm.engine.disk.disk import Disk
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.runtime.interpreter import GilYield, restore_gc, tune_gc
from pydrm.system.clock import Clock, Random, SystemClock
from pydrm.system.debuggers import hide_from_debugger
from pydrm.system.log import begin_queueing, end_queueing, never_wait, write_last_words

# The table takes 8 bytes for each.
DESCRIPTORS = 16_384


class LoopThread(Protocol):
    """A coroutine that runs on a loop of its own."""

    async def ended(self) -> None:
        """Return when the coroutine has ended. To be called on the app's loop."""


# How long the log may take for the reason of an exit.
LAST_WORDS_S = 0.05

# How soon a check is made again that raised an error, such as MemoryError.
_CHECK_FAILED_S = 0.01

# Returns after how many seconds to call it again.
Check = Callable[[], float]


class RepeatedCalls(Protocol):
    """Calls that go on until they are stopped."""

    def stop(self) -> None:
        """Make no more calls. Idempotent."""


class Host(Protocol):
    @property
    def clock(self) -> Clock: ...

    @property
    def random(self) -> Random: ...

    @property
    def disk(self) -> Disk: ...

    def new_id(self) -> str:
        """Return a random id that no other node has."""

    def run_aside(self, main: Callable[[], Coroutine[Any, Any, None]], name: str) -> LoopThread:
        """From the app's loop, run *main* on another loop that the app's cannot hold up. *main* must not raise."""

    def call_repeatedly(self, new_check: Callable[[], Check], name: str) -> RepeatedCalls:
        """
        Call a `Check` again and again, even if both loops are blocked.

        Several threads may do that. Each gets a `Check` of its own from *new_check*.
        """

    def exit(self, code: int, why: str = "") -> None:
        """End the process at once; nothing is flushed or tidied up. *why* is logged if that can be done quickly."""


class SystemHost:
    """The real machine: threads, clocks and disk."""

    def __init__(self) -> None:
        self.clock: Clock = SystemClock()
        self.random: Random = random.Random()
        self.disk: Disk = LocalDisk()
        self._exits = count()
        # Now, because it takes no time before the first thread begins.
        reserve_descriptors()

    def new_id(self) -> str:
        return secrets.token_hex(8)

    def run_aside(self, main: Callable[[], Coroutine[Any, Any, None]], name: str) -> LoopThread:
        return _Thread(main, name)

    def call_repeatedly(self, new_check: Callable[[], Check], name: str) -> RepeatedCalls:
        return _Threads(new_check, name)

    def exit(self, code: int, why: str = "") -> None:
        # Two threads may come to the same end. The first one logs it. It may not come back from that, because a
        # finalizer may block it; then the second one exits.
        try:
            if next(self._exits):
                time.sleep(2 * LAST_WORDS_S)
            elif why:
                write_last_words(why, timeout_s=LAST_WORDS_S)
        finally:
            os._exit(code)


class _Thread:
    def __init__(self, main: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        self._app = asyncio.get_running_loop()
        # A daemon: an app that ends without stopping its manager must not hang for ever.
        self._thread = threading.Thread(target=self._run, args=(main,), name=name, daemon=True)
        hide_from_debugger(self._thread)
        begin_queueing()
        tune_gc()
        self._thread.start()

    def _run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        never_wait()
        with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(GilYield(self._app))) as runner:
            runner.run(main())

    async def ended(self) -> None:
        await asyncio.get_running_loop().run_in_executor(None, self._join)

    def _join(self) -> None:
        self._thread.join()
        restore_gc()
        end_queueing()


class _Threads:
    """
    Two threads that make the same calls.

    Python's collector may run a finalizer of the app on any thread, and that may block. It never runs on two threads at
    once (`collecting` in CPython's gc module), so one of the two goes on.
    """

    def __init__(self, new_check: Callable[[], Check], name: str) -> None:
        self._stopped = False
        for number in (1, 2):
            thread = threading.Thread(target=self._run, args=(new_check(),), name=f"{name}-{number}", daemon=True)
            hide_from_debugger(thread)
            thread.start()

    def stop(self) -> None:
        self._stopped = True

    def _run(self, check: Check) -> None:
        while not self._stopped:
            try:
                wait_s = check()
            except Exception:  # noqa: BLE001 (the thread's border: the end of a lease depends on its going on)
                # Not logged: a handler may hang. A check that fails each time is what tests are for.
                wait_s = _CHECK_FAILED_S
            time.sleep(wait_s)


def reserve_descriptors() -> None:
    """
    `reserve_descriptors`: makes room in the kernel's table of open files before connections need it.

    Linux doubles that table when it is full. In a process with threads, the call that opens a socket then waits for all
    processors (`synchronize_rcu` in `expand_fdtable`, fs/file.c). That stops the app's loop for 10 ms and more, several
    times while a node gets its share. The table never shrinks.

    Grow the table to `DESCRIPTORS`, or to the limit of the process. No descriptor stays open.
    """
    if sys.platform != "linux":
        return
    highest = min(resource.getrlimit(resource.RLIMIT_NOFILE)[0], DESCRIPTORS) - 1
    with suppress(OSError), open(os.devnull, "rb") as null:
        # F_DUPFD takes a free number, so no file of the app is replaced.
        os.close(fcntl.fcntl(null, fcntl.F_DUPFD_CLOEXEC, highest))
