"""
`RunTasks`: the tasks that work for one run of a handler beside the handler's own task, such as senders.

One of them serves `reconnect`. It calls the handler's reconnector if there is one. Otherwise it stops the handler with
the steps and timeouts of a graceful release, but the hold remains, and `Handle` starts the handler again.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.run import CURRENT_HOLD, CURRENT_RUN, SLOW_CALL_S, AtRelease, Run, run_app
from pydrm.agent.handles.running_call import Releasing
from pydrm.errors import Fenced, HandlerError
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.handle")

T = TypeVar("T")


class RunTasks:
    """
    Most runs need none, so this is created on first use.

    Args:
        handler: The task that runs the handler.

    Attributes:
        interruptions: How often *handler* was cancelled for a restart.
        why: The reason of the latest `reconnect`.
    """

    def __init__(self, hold: Hold, handler: asyncio.Task[None], run: Run | None) -> None:
        self.interruptions = 0
        self.why = ""
        self._hold = hold
        self._handler = handler
        self._run = run
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._replacing: asyncio.Task[None] | None = None
        self._is_wanted = False
        self._earlier_cancellations = 0

    @property
    def is_handler_cancelled(self) -> bool:
        """After `end`, whether something other than `interrupt` has cancelled the handler."""
        return self._handler.cancelling() > self._earlier_cancellations

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run *work* in a task that `join` ends, with the context variables that identify the run."""
        context = contextvars.copy_context()
        context.run(CURRENT_HOLD.set, self._hold)
        context.run(CURRENT_RUN.set, self._run)
        task = asyncio.create_task(work, name=f"pydrm {self._hold.resource.id} call", context=context)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def reconnect(self, why: str, is_open: bool, restart: Callable[[RunTasks], Awaitable[None]]) -> None:
        """Call the reconnector if the resource *is_open*, or else *restart*. Concurrent requests are merged."""
        self.why, self._is_wanted = why, True
        if self._replacing is None or self._replacing.done():
            self._replacing = self.spawn(self._replace(is_open, restart))

    def interrupt(self) -> None:
        """Cancel the handler, for a restart."""
        if not self.interruptions:
            # Before Python 3.13, a TaskGroup whose child fails may leave the count raised for good.
            self._earlier_cancellations = self._handler.cancelling()
        self.interruptions += 1
        self._handler.cancel()

    def end(self) -> bool:
        """Undo `interrupt`, because the handler has exited. Return whether a restart was under way."""
        for _ in range(self.interruptions):
            self._handler.uncancel()
        self.interruptions = 0
        return self._replacing is not None and self._replacing.cancel()

    async def join(self) -> None:
        """Cancel the tasks and wait for them. If this is cancelled, that is passed on, and raised afterwards."""
        cancelled: asyncio.CancelledError | None = None
        while running := [task for task in self._tasks if not task.done()]:
            for task in running:
                task.cancel()
            try:
                await asyncio.wait(running)
            except asyncio.CancelledError as error:
                cancelled = error
        if cancelled is not None:
            raise cancelled

    async def _replace(self, is_open: bool, restart: Callable[[RunTasks], Awaitable[None]]) -> None:
        hold = self._hold
        while is_open and hold.reconnects:
            self._is_wanted = False
            try:
                await run_app(
                    hold, "on_reconnect", hold.reconnect, self.why, timeout_s=SLOW_CALL_S, at_release=AtRelease.CANCEL
                )
            except (Fenced, Releasing):
                return
            except HandlerError as error:
                fields = event("callback.failed", resource=hold.resource.id, token=hold.token, node=hold.node)
                logger.warning("restarting the handler, because its reconnector failed: %s", error, extra=fields)
                break
            if not self._is_wanted:
                return
        await hold._state.early.turn()
        await restart(self)
