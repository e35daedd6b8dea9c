"""
The requests that one run of a Slack app is handling, and which of them are lost if it ends now.

Bolt runs a listener in a task or a thread of its own, which usually outlasts the acknowledgement. A context variable
tells which request it belongs to, so several bots can share an app or an executor.
"""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from typing import Any

from pydrm import Hold
from pydrm.integrations._listeners import running_in, until_idle

# Undocumented: the modules of the tasks in which an `AsyncApp` runs its listeners and its lazy listeners.
LISTENER_MODULES = ("slack_bolt.listener.", "slack_bolt.lazy_listener.")
# Slack repeats an event at once, after a minute and after five minutes.
_RETRIES = 3
_THREAD_POLL_S = 0.02

_CURRENT: contextvars.ContextVar[Request] = contextvars.ContextVar("pydrm_slack_request")


class Request:
    """
    Attributes:
        will_be_repeated: Whether Slack sends it again. That is only true of an event, until it is acknowledged.
    """

    def __init__(self, envelope: dict[str, Any], owner: Requests) -> None:
        self.envelope = envelope
        self.owner = owner
        attempt = envelope.get("retry_attempt") or 0
        self.will_be_repeated = envelope.get("type") == "events_api" and attempt < _RETRIES

    def acknowledged(self) -> None:
        self.will_be_repeated = False


class Requests:
    def __init__(self, hold: Hold, respond: Callable[[Request], Coroutine[Any, Any, None]]) -> None:
        self._hold = hold
        self._respond = respond
        self._responding: dict[asyncio.Task[Any], Request] = {}
        # Other threads change this.
        self._jobs: dict[Future[Any], Request] = {}
        self._is_draining = False
        self._has_ended = False

    def received(self, envelope: dict[str, Any]) -> None:
        request = Request(envelope, self)
        if request.will_be_repeated and (self._is_draining or not self._hold.valid):
            return  # the next holder gets it
        if not self._hold.valid:
            self._hold.note_loss("a request from Slack arrived after the lease had expired")
            return
        self._hold.note_message()
        context = contextvars.copy_context()
        context.run(_CURRENT.set, request)
        task = asyncio.create_task(self._respond(request), context=context)
        self._responding[task] = request
        task.add_done_callback(self._responding.pop)

    async def drain(self) -> None:
        """Wait for all listeners. New events are left to Slack's retries, or a busy app would never be idle."""
        self._is_draining = True
        await until_idle(self._tasks)
        while self._jobs:
            await asyncio.sleep(_THREAD_POLL_S)
            await until_idle(lambda: self._responding)

    def cancel(self) -> list[asyncio.Task[Any]]:
        """Cancel the listeners, count the requests that are lost, and return the tasks. Threads can't be stopped."""
        self._has_ended = True
        tasks, jobs = self._tasks(), self._jobs.copy()
        unfinished = {*jobs.values(), *tasks.values()}
        self._hold.note_loss(
            "listeners were cancelled or left in their threads, and Slack won't repeat their requests",
            sum(not request.will_be_repeated for request in unfinished),
        )
        for task in tasks:
            task.cancel()
        for job in jobs:
            job.cancel()
        return list(tasks)

    def submit[T](self, executor: Executor, request: Request, function: Callable[[], T]) -> Future[T]:
        """Run a listener of *request*. This is called in the thread that dispatches it, which may outlive the run."""
        if self._has_ended:
            job: Future[T] = Future()
            job.cancel()
            return job
        job = executor.submit(contextvars.copy_context().run, function)
        self._jobs[job] = request
        job.add_done_callback(self._jobs.pop)
        return job

    def _tasks(self) -> dict[asyncio.Task[Any], Request]:
        tasks = {task: request for task, request in self._responding.items() if not task.done()}
        for task, _ in running_in(*LISTENER_MODULES):
            request = task.get_context().get(_CURRENT)
            if request is not None and request.owner is self:
                tasks[task] = request
        return tasks


def watch_threads(app: object) -> None:
    """
    Make the threaded *app* tell `Requests` about its listeners. Idempotent.

    The attributes are undocumented. Without them, a move neither waits for these listeners nor counts them.
    """
    runner = getattr(app, "listener_runner", None)
    for owner, name in [(runner, "listener_executor"), (getattr(runner, "lazy_listener_runner", None), "executor")]:
        executor = getattr(owner, name, None)
        if executor is not None and not isinstance(executor, _WatchedExecutor):
            setattr(owner, name, _WatchedExecutor(executor))


class _WatchedExecutor(Executor):
    """Jobs that belong to no `Request`, such as those of the app's HTTP adapter, pass through."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if (request := _CURRENT.get(None)) is None:
            return self._executor.submit(fn, *args, **kwargs)
        return request.owner.submit(self._executor, request, lambda: fn(*args, **kwargs))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._executor.shutdown(wait, cancel_futures=cancel_futures)
