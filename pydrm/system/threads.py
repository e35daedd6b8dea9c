"""
Thread pools that never delay the interpreter's exit, and pydrm's replacement for `asyncio.to_thread`.

The event loop's default executor belongs to the application, whose blocking calls may occupy all of its threads. A
`ThreadPoolExecutor` is joined at exit, so one call that hangs would keep the process alive.
"""

import asyncio
import contextvars
import os
import threading
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple


class Job(NamedTuple):
    """A call that was submitted to a `Pool`; see `Pool.submit_for`."""

    key: Hashable
    group: Hashable
    lane: str
    owner: Any
    future: Future[Any]
    function: Callable[[], Any]


class Pool(Executor):
    """
    Up to *size* daemon threads. They start on demand, and exit after *idle_s* seconds without work.

    Groups take turns, and one that has three quarters of the threads gets no more while another group waits.
    The lanes of a group take turns too.
    """

    def __init__(self, size: int, name: str, idle_s: float = 60.0) -> None:
        self.size = size
        self._name = name
        self._idle_s = idle_s
        self._share = size - size // 4
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._threads = 0
        # Each idle thread waits for a lock. The last one is woken first, so that the others can exit.
        self._idle: list[threading.Lock] = []
        # Whether a thread is on its way. It wakes the next if needed, so one thread serves a burst of short jobs.
        self._is_waking = False
        self._ready: OrderedDict[Hashable, dict[str, deque[Job]]] = OrderedDict()
        self._running: dict[Hashable, int] = {}
        # For each key with a job that is ready or running, the jobs that wait for that one.
        self._behind: dict[Hashable, list[Job]] = {}
        self._owners: dict[Hashable, Any] = {}
        # The group because of which the pool has grown.
        self._blocker: Hashable | None = None

    @property
    def is_busy(self) -> bool:
        """Whether another job might have to wait for a free thread."""
        return len(self._behind) >= self.size

    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return self.submit_for(object(), partial(function, *args, **kwargs))

    def submit_for[T](
        self, key: Hashable, function: Callable[[], T], group: Hashable = "", owner: object = None, lane: str = ""
    ) -> Future[T]:
        """Run *function* after all earlier jobs for *key*. Raises RuntimeError if a thread cannot be started."""
        if self._pid != os.getpid():
            self._reset()  # a forked child has none of the threads
        job = Job(key, group, lane, owner, Future(), function)
        with self._lock:
            if key in self._behind:
                self._behind[key].append(job)
                return job.future
            self._wake()
            self._behind[key] = []
            self._queue(job)
        return job.future

    def shutdown(self, wait: bool = False, *, cancel_futures: bool = False) -> None:
        """Let each thread exit as soon as it has no work. This never waits or cancels."""
        with self._lock:
            self._idle_s = 0.0
            while self._idle:
                self._idle.pop().release()

    def owner_running(self, key: Hashable) -> Any:
        """Return the owner of the job that is running for *key*, or None."""
        return self._owners.get(key)

    def waiting(self) -> list[Job]:
        """Return the jobs that wait for a free thread."""
        with self._lock:
            queues = (jobs for lanes in self._ready.values() for jobs in lanes.values())
            return [job for jobs in queues for job in jobs if not job.future.cancelled()]

    def unblock(self) -> None:
        """If one group has all threads, add a quarter as many for the others, until it has fewer than its share."""
        with self._lock:
            blocker = next((group for group, count in self._running.items() if count >= self.size), None)
            if blocker is not None and self._ready.keys() - {blocker}:
                self._blocker = blocker
                self._wake_for_ready()

    @property
    def _threads_max(self) -> int:
        return self.size if self._blocker is None else 2 * self.size - self._share

    def _wake(self) -> None:
        if self._is_waking:
            return
        if self._idle:
            self._idle.pop().release()
            self._is_waking = True
        elif self._threads < self._threads_max:
            threading.Thread(target=self._work, name=self._name, daemon=True).start()
            self._threads += 1
            self._is_waking = True

    def _wake_for_ready(self) -> None:
        if self._ready and not self._is_waking:
            # If no thread can be started, the jobs wait for one that is running.
            with suppress(RuntimeError):
                self._wake()

    def _queue(self, job: Job) -> None:
        lanes = self._ready.setdefault(job.group, {})
        if (jobs := lanes.get(job.lane)) is None:
            jobs = lanes[job.lane] = deque()
        jobs.append(job)

    def _take(self) -> Job | None:
        if not self._ready:
            return None
        group = next(iter(self._ready))
        if self._running.get(group, 0) >= self._share:
            self._ready.move_to_end(group)
            group = next(iter(self._ready))
            if self._running.get(group, 0) >= self.size:
                return None
        lanes = self._ready.pop(group)
        jobs = lanes.pop(next(iter(lanes)))
        job = jobs.popleft()
        if jobs:
            lanes[job.lane] = jobs
        if lanes:
            self._ready[group] = lanes
        self._running[group] = self._running.get(group, 0) + 1
        self._owners[job.key] = job.owner
        return job

    def _finish(self, job: Job) -> None:
        del self._owners[job.key]
        if running := self._running.pop(job.group) - 1:
            self._running[job.group] = running
        if job.group == self._blocker and running < self._share:
            self._blocker = None
        if self._behind[job.key]:
            self._queue(self._behind[job.key].pop(0))
        else:
            del self._behind[job.key]

    def _work(self) -> None:
        woken = threading.Lock()
        woken.acquire()
        job: Job | None = None
        while True:
            finish = attempt(job.future, job.function) if job is not None else None
            finished = job  # the finalizers of its arguments must not run under the lock
            # Before the caller resumes, so that its next job doesn't start another thread.
            with self._lock:
                if job is not None:
                    self._finish(job)
                else:
                    self._is_waking = False
                if exits := self._threads > self._threads_max:
                    self._threads -= 1
                elif (job := self._take()) is None:
                    self._idle.append(woken)
                if exits or job is not None:
                    self._wake_for_ready()
            del finished
            if finish is not None:
                finish()
                finish = None  # an idle thread must not keep the result alive
            if exits or (job is None and not self._wait(woken)):
                return

    def _wait(self, woken: threading.Lock) -> bool:
        """Wait for work. Return False if this thread must exit instead."""
        if woken.acquire(timeout=self._idle_s):
            return True
        with self._lock:
            if woken.acquire(blocking=False):
                return True
            self._idle.remove(woken)
            self._threads -= 1
            return False


def without_exit[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call *function*. Exceptions such as SystemExit become a RuntimeError, because they would stop the event loop."""
    try:
        return function(*arguments)
    except BaseException as error:
        if isinstance(error, Exception) and not isinstance(error, StopIteration):
            raise
        raise RuntimeError(f"a blocking function raised {type(error).__name__}") from error


def attempt[T](future: Future[T], function: Callable[[], T]) -> Callable[[], None]:
    """Call *function* unless *future* is cancelled. Return a function that passes the outcome to *future*."""
    if not future.set_running_or_notify_cancel():
        return lambda: None
    try:
        return partial(future.set_result, function())
    except BaseException as error:  # noqa: BLE001 (raised again by `Future.result`)
        return partial(future.set_exception, error)


_own = Pool(32, "pydrm-work")


async def to_thread[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Like `asyncio.to_thread`, but on pydrm's own threads."""
    call = partial(contextvars.copy_context().run, function, *args, **kwargs)
    return await asyncio.get_running_loop().run_in_executor(_own, call)
