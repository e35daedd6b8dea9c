"""
Thread pools that never delay the interpreter's exit, and pydrm's replacement for `asyncio.to_thread`.

The event loop's default executor belongs to the application, whose blocking calls may occupy all of its threads. A
`ThreadPoolExecutor` is joined at exit, so one call that hangs would keep the process alive.
"""

from __future__ import annotations

import asyncio
import contextvars
import os
import threading
from collections import deque
from collections.abc import Callable, Hashable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

_Job = tuple[Hashable, Future[Any], Callable[[], Any]]


class Pool(Executor):
    """Up to *size* daemon threads. They start on demand, and exit after *idle_s* seconds without work."""

    def __init__(self, size: int, name: str, idle_s: float = 60.0) -> None:
        self.size = size
        self._name = name
        self._idle_s = idle_s
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._threads = 0
        self._ready: deque[_Job] = deque()
        # For each key with a job that is ready or running, the jobs that wait for that one.
        self._behind: dict[Hashable, list[_Job]] = {}

    @property
    def is_full(self) -> bool:
        """Whether some job waits for a free thread."""
        return len(self._behind) > self.size

    def submit(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return self.submit_for(object(), partial(function, *args, **kwargs))

    def submit_for(self, key: Hashable, function: Callable[[], T]) -> Future[T]:
        """Run *function* after all earlier jobs for *key*. Raises RuntimeError if a thread cannot be started."""
        if self._pid != os.getpid():
            self._reset()  # a forked child has none of the threads
        future: Future[T] = Future()
        with self._changed:
            if key in self._behind:
                self._behind[key].append((key, future, function))
                return future
            if self._threads <= len(self._behind) and self._threads < self.size:
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
                self._threads += 1
            self._behind[key] = []
            self._ready.append((key, future, function))
            self._changed.notify()
        return future

    def _work(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        with self._changed:
            if not self._changed.wait_for(lambda: self._ready, self._idle_s):
                self._threads -= 1
                return False
            key, future, function = self._ready.popleft()
        finish = attempt(future, function)
        # Before the caller resumes, so that its next job doesn't start another thread.
        with self._changed:
            if self._behind[key]:
                self._ready.append(self._behind[key].pop(0))
            else:
                del self._behind[key]
        finish()
        return True


def attempt(future: Future[T], function: Callable[[], T]) -> Callable[[], None]:
    """Call *function* unless *future* is cancelled. Return a function that passes the outcome to *future*."""
    if not future.set_running_or_notify_cancel():
        return lambda: None
    try:
        return partial(future.set_result, function())
    except BaseException as error:  # noqa: BLE001 (raised again by `Future.result`)
        return partial(future.set_exception, error)


_own = Pool(32, "pydrm-work")


async def to_thread(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Like `asyncio.to_thread`, but on pydrm's own threads."""
    call = partial(contextvars.copy_context().run, function, *args, **kwargs)
    return await asyncio.get_running_loop().run_in_executor(_own, call)
