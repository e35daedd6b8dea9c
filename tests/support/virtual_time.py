"""
Virtual time for code that uses real loopback sockets and real threads.

The simulator has neither, so it cannot run the built-in kinds' clients or plain functions. Here the clock jumps to the
next timer whenever no socket is ready and no thread can run. Threads that start during a run take turns with the event
loop: each runs alone until it blocks on a `threading.Condition`, as events and futures do. So a run does not
depend on the machine's load. All servers must run on the same event loop.
"""

import _thread
import asyncio
import contextlib
import contextvars
import random
import selectors
import socket
import threading
import time
from collections import deque
from concurrent.futures import Future
from functools import partial
from types import SimpleNamespace
from unittest import mock

from pydrm.engine import SystemHost
from pydrm.system import threads
from tests.support.waiting import PATIENCE_S

EPOCH_S = 1_700_000_000.0

# Each iteration of the event loop takes this long, so that a busy loop cannot stop the clock.
_ITERATION_S = 1e-5


def run_with_virtual_clock(scenario):
    """Run `scenario(clock)` in virtual time, where a test cannot miss the moment between two timers."""
    with VirtualTime() as clock:
        clock.run(scenario(clock))


class VirtualTime:
    """A `Clock`. As a context manager, it also replaces `time.monotonic` for its own threads."""

    def __init__(self):
        self._now = 1000.0
        self._own = {threading.get_ident()}
        self._threads = set()
        self._runnable = deque()
        self._blocked = []
        self._paused = _held_lock()
        self._patches = contextlib.ExitStack()

    def now(self):
        return self._now

    def wall(self):
        return EPOCH_S + self._now

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)

    def __enter__(self):
        monotonic, start, wait = time.monotonic, threading.Thread.start, threading.Condition.wait

        def own_monotonic():
            return self._now if threading.get_ident() in self._own else monotonic()

        def own_start(thread):
            return self._start(start, thread) if threading.get_ident() in self._own else start(thread)

        def own_wait(condition, timeout=None):
            return (self._wait if threading.get_ident() in self._threads else wait)(condition, timeout)

        for patched in (
            (time, "monotonic", own_monotonic),
            (threading, "_time", own_monotonic),
            (threading.Thread, "start", own_start),
            (threading.Condition, "wait", own_wait),
            # A semaphore blocks on a Condition, and a lock doesn't.
            (threads, "threading", SimpleNamespace(**{**vars(threading), "Lock": threading.Semaphore})),
        ):
            self._patches.enter_context(mock.patch.object(*patched))
        self.loop = _Loop(_Selector(self))
        return self

    def __exit__(self, *error):
        with self._patches:
            self.loop.close()
            self.advance(86_400)  # idle threads exit
            self.run_threads()
            self._threads.clear()
            for turn in self._blocked:
                turn.lock.release()

    def run(self, coroutine):
        """Return the result of *coroutine*, after cancelling the tasks that it has left."""
        try:
            return self.loop.run_until_complete(coroutine)
        finally:
            self.cancel_tasks()

    def cancel_tasks(self):
        if tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.run_until_complete(asyncio.wait(tasks, timeout=60))

    def advance(self, seconds):
        """Move the clock by *seconds*, but not beyond the timeout of a thread."""
        timeouts = [turn.timeout_at for turn in self._blocked]
        self._now = max(self._now, min([self._now + seconds, *timeouts]))
        for turn in [turn for turn in self._blocked if turn.timeout_at <= self._now]:
            self._wake(turn)

    def run_threads(self):
        """Run each thread until it blocks or exits."""
        while self._runnable:
            self._runnable.popleft().lock.release()
            assert self._paused.acquire(timeout=PATIENCE_S), "a thread blocks on something other than a Condition"

    def _start(self, start, thread):
        turn, run = _Turn(self), thread.run

        def run_in_turns():
            turn.lock.acquire()
            self._own.add(ident := threading.get_ident())
            self._threads.add(ident)
            try:
                run()
            finally:
                self._own.discard(ident)
                if ident in self._threads:
                    self._threads.discard(ident)
                    self._paused.release()

        thread.run = run_in_turns
        # `start` waits for the new thread, which must not end the caller's turn.
        caller = self._threads & {threading.get_ident()}
        self._threads -= caller
        try:
            start(thread)
        finally:
            self._threads |= caller
        self._runnable.append(turn)

    def _wait(self, condition, timeout):
        turn = _Turn(self, float("inf") if timeout is None else self._now + timeout)
        condition._waiters.append(turn)
        self._blocked.append(turn)
        state = condition._release_save()
        self._paused.release()
        turn.lock.acquire()
        condition._acquire_restore(state)
        if has_timed_out := turn in condition._waiters:
            condition._waiters.remove(turn)
        return not has_timed_out

    def _wake(self, turn):
        if turn in self._blocked:
            self._blocked.remove(turn)
            self._runnable.append(turn)


class _Turn:
    """A thread's next turn. It takes the place of a waiter's lock in a `Condition`."""

    def __init__(self, clock, timeout_at=float("inf")):
        self.lock, self.timeout_at, self._clock = _held_lock(), timeout_at, clock

    def release(self):
        self._clock._wake(self)


class _Loop(asyncio.SelectorEventLoop):
    is_virtual = True

    def run_in_executor(self, executor, function, *arguments):
        """Call *function* at once. pydrm uses this for files, and switching threads costs more."""
        threads.attempt(future := Future(), partial(function, *arguments))()
        return asyncio.wrap_future(future, loop=self)


class _Selector(selectors.DefaultSelector):
    def __init__(self, clock):
        super().__init__()
        self._clock = clock
        self._echo = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._echo.bind(("127.0.0.1", 0))
        self._echo.connect(self._echo.getsockname())

    def select(self, timeout=None):
        self._clock.run_threads()
        events = super().select(0)
        if not events and timeout != 0:
            # The kernel may deliver loopback packets late, but in order. This one arrives after all earlier ones.
            self._echo.send(b".")
            self._echo.recv(1)
            events = super().select(0)
        self._clock.advance(_ITERATION_S if events or timeout == 0 else max(timeout or 1.0, _ITERATION_S))
        return events

    def close(self):
        self._echo.close()
        super().close()


class VirtualHost(SystemHost):
    """
    The host of a node in virtual time. The engine and the watchdog run on the app's event loop.

    Attributes:
        exit_codes: The codes with which the node has tried to exit its process.
    """

    def __init__(self, clock, seed):
        super().__init__(tune_interpreter=False)
        self.clock, self.random, self.exit_codes = clock, random.Random(seed), []

    def new_id(self):
        return f"{self.random.getrandbits(64):016x}"

    def run_aside(self, main, name):
        return _Task(main())

    def call_repeatedly(self, new_check, name):
        async def repeat(check):
            while True:
                await asyncio.sleep(check())

        return _Task(repeat(new_check()))

    def exit(self, code, why=""):
        self.exit_codes.append(code)


class _Task:
    def __init__(self, coroutine):
        self._task = asyncio.create_task(coroutine, context=contextvars.Context())
        self.stop = self._task.cancel

    async def ended(self):
        await asyncio.wait({self._task})


def _held_lock():
    lock = _thread.allocate_lock()
    lock.acquire()
    return lock
