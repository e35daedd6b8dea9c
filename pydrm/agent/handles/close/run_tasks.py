"""
`RunTasks`: the tasks that work for one run of a handler beside the handler's own task, such as senders.

Two of them serve `reconnect`:

    Rule 1.  Running senders finish first, and new ones wait for the next connection.
    Rule 2.  The handler's reconnector is called if there is one. Otherwise the handler is stopped with the steps and
             timeouts of a graceful release, but the hold remains, and `Handle` starts the handler again.
    Rule 3.  An async call that has hung for `drain_timeout` is ended by such a restart. If that would lose messages,
             only the callback fails, unless another one hangs after it.
"""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from pydrm.agent.handles.app_code.run import CURRENT_HOLD, CURRENT_RUN, SLOW_CALL_S, AtRelease, Run, run_app
from pydrm.agent.handles.close.before_close import BeforeClose
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.handles.work.closing import Releasing
from pydrm.errors import Fenced, HandlerError
from pydrm.system.log import event, get_logger
from pydrm.system.tasks import create_lazy_task

logger = get_logger(__name__)

# How long sends wait for a handler to exit after its reconnector has returned. It may reconnect without exiting.
EXIT_S = 1.0

# Timers may fire this much too early.
_SOON_S = 0.002


# Stops the handler, after waiting for hooks, senders and the queue if the argument is true.
Restart = Callable[[bool], Coroutine[Any, Any, None]]


class RunTasks:
    """
    Most runs need none, so this is created on first use.

    Attributes:
        run: The `WatchedRun.current` of the handler, if it has one. It guards the sockets that these tasks open.
        why: The reason of the latest `reconnect`.
        before_close: The call of that function, once it has begun.
    """

    def __init__(self, context: HoldContext, run: Run | None) -> None:
        self.run = run
        self.why = ""
        self.before_close: BeforeClose | None = None
        self._context = context
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._replacing: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._is_wanted = False

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run *work* in a task that `join` ends, with the context variables that identify the run."""
        variables = contextvars.copy_context()
        variables.run(CURRENT_HOLD.set, self._context)
        variables.run(CURRENT_RUN.set, self.run)
        task = create_lazy_task(work, name=f"pydrm {self._context.resource.id} call", context=variables)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def reconnect(self, why: str, is_open: bool, restart: Restart) -> None:
        """Call the reconnector if the resource *is_open*, or else *restart*. Concurrent requests are merged."""
        self.why, self._is_wanted = why, True
        if self._replacing is None or self._replacing.done():
            self._replacing = self.spawn(self._replace(is_open, restart))

    def end_hang(self, why: str, restart: Restart) -> None:
        """End an async call that delays a `reconnect`, once it has hung for `drain_timeout` (rule 3)."""
        self.why = why
        if self._watching is None or self._watching.done():
            self._watching = self.spawn(self._watch(restart))

    def restart_now(self, restart: Restart) -> None:
        """Call *restart*, in place of a `reconnect` that is still waiting."""
        if self._replacing is not None:
            self._replacing.cancel()
        # Without senders, the only work to wait for would be a call that has hung.
        self._replacing = self.spawn(restart(self._context.connection.sends))

    def begin_close(self, function: Callable[[], Awaitable[object]]) -> BeforeClose:
        """Start the *function* of `Hold.before_close`, unless this run has called one already."""
        self.before_close = self.before_close or BeforeClose(self._context, function, self.spawn)
        return self.before_close

    def end(self) -> bool:
        """Record that the handler has exited. Return whether a restart was under way."""
        return self._replacing is not None and self._replacing.cancel()

    async def join(self, *, except_for: asyncio.Task[Any] | None = None) -> None:
        """Cancel the tasks and wait for them. If this is cancelled, that is passed on, and raised afterwards."""
        cancelled: asyncio.CancelledError | None = None
        while running := [task for task in self._tasks if not task.done() and task is not except_for]:
            for task in running:
                task.cancel()
            try:
                await asyncio.wait(running)
            except asyncio.CancelledError as error:
                cancelled = error
        if cancelled is not None:
            raise cancelled

    async def _replace(self, is_open: bool, restart: Restart) -> None:
        context, inbox, closing = self._context, self._context.inbox, self._context.closing
        if inbox.feed.HAS_QUEUE and context.connection.reconnects:
            # A built-in connection applies rule 1 itself, as it does for `max_age`.
            context.connection.reconnect(self.why)
            return
        if is_open and context.connection.reconnects:
            with closing.deferring_sends():
                await closing.wait_for_senders()
                if await self._call_reconnector():
                    return
        await context.attempts.early.wait_for_spacing()
        # A restart would drop the queued messages, and one that is being retried.
        while not await inbox.feed.catch_up():
            pass
        await restart(True)

    async def _call_reconnector(self) -> bool:
        """Call the reconnector until all requests are served. Return False if the handler must be restarted."""
        context = self._context
        while self._is_wanted and context.connection.reconnects:
            self._is_wanted = False
            try:
                await run_app(
                    context,
                    "on_reconnect",
                    context.connection.reconnect,
                    self.why,
                    timeout_s=SLOW_CALL_S,
                    at_release=AtRelease.CANCEL,
                )
            except Fenced, Releasing:
                return True
            except HandlerError as error:
                self._warn("callback.failed", "restarting the handler, because its reconnector failed: %s", error)
                return False
            if context.connection.sends and not self._is_wanted:
                await context.clock.sleep(EXIT_S)
        return not self._is_wanted

    async def _watch(self, restart: Restart) -> None:
        calls, inbox = self._context.calls, self._context.inbox
        if not await self._until_hung():
            return
        if inbox.feed.HAS_QUEUE and inbox.feed.replay.loses and calls.is_running:
            calls.fail_callback()
            await calls.clock.sleep(calls.patience_s)
            if not await self._until_hung():
                return
        self._warn("callback.overdue", "restarting the handler, because a call has hung for %g s", calls.patience_s)
        self.restart_now(restart)

    async def _until_hung(self) -> bool:
        """Wait until an async call has hung. Return False once the `reconnect` is served, or the handler is closing."""
        calls, early = self._context.calls, self._context.attempts.early
        while not self._context.closing.has_begun and (early.is_wanted or self._context.inbox.feed.HAS_QUEUE):
            began_at = calls.async_call_began_at
            left_s = calls.patience_s - (0.0 if began_at is None else calls.clock.now() - began_at)
            if began_at is not None and left_s <= _SOON_S:
                return True
            await calls.clock.sleep(left_s)
        return False

    def _warn(self, name: str, text: str, argument: object) -> None:
        context = self._context
        logger.warning(text, argument, extra=event(name, log_fields(context)))
