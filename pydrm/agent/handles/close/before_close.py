"""
`BeforeClose`: the call of the function that a handler has passed to `Hold.before_close`.

    Rule 1.  It is called at most once per run, however many releases and restarts overlap. It isn't called once the
             handler has been cancelled, or has exited.
    Rule 2.  It is cancelled at its timeout, and whenever the handler is, so a lost lease never waits for it.
    Rule 3.  It counts as part of the handler, because it may use the same client. If it ignores its cancellation, the
             run doesn't end: the resource is not released, and an unguarded handler stays in the fence.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from pydrm.agent.handles.app_code.bugs import log_bug
from pydrm.agent.handles.app_code.run import AtRelease, run_app
from pydrm.agent.handles.close.steps import HOOK_SHOWN_S
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.handles.work.closing import Releasing
from pydrm.errors import ConfigurationError, Fenced, HandlerError
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

BEFORE_CLOSE = "before_close"


class BeforeClose:
    """Starts *function* with *spawn*, whose task the run waits for (rule 3)."""

    def __init__(
        self,
        context: HoldContext,
        function: Callable[[], Awaitable[object]],
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._context = context
        self._is_over = False
        self._task = spawn(self._call(function))

    @property
    def is_running(self) -> bool:
        return not self._task.done()

    async def wait(self, deadline: float, show: Callable[[str], None]) -> None:
        """Wait for the function, and cancel it at *deadline*. Pass a detail to *show* if it is slow."""
        if self._is_over:
            return
        timeout_s = deadline - self._context.clock.now()
        await asyncio.wait([self._task], timeout=min(timeout_s, HOOK_SHOWN_S))
        if self.is_running and not self._is_over and timeout_s > HOOK_SHOWN_S:
            show(f"waiting for {BEFORE_CLOSE} to finish")
            await asyncio.wait([self._task], timeout=deadline - self._context.clock.now())
        if self.cancel():
            text = "work is still running after %.3g s, so %s is cancelled; see close_timeout and drain_timeout"
            logger.warning(text, timeout_s, BEFORE_CLOSE, extra=event("callback.overdue", log_fields(self._context)))

    def cancel(self) -> bool:
        """End the wait, and return whether this call has cancelled the function. Idempotent."""
        was_over, self._is_over = self._is_over, True
        return not was_over and self._task.cancel()

    async def _call(self, function: Callable[[], Awaitable[object]]) -> None:
        context = self._context
        try:
            await run_app(context, BEFORE_CLOSE, await_result, function, at_release=AtRelease.CANCEL)
        except Fenced, Releasing:
            pass
        except HandlerError as error:
            # `run_app` only logs bugs. A network error may have cut work short, too.
            logger.warning(
                "closing without %s: %s", BEFORE_CLOSE, error, extra=event("callback.failed", log_fields(context))
            )
        except asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:  # noqa: BLE001 (the top of a task; asyncio would log it with its secrets)
            log_bug(context, BEFORE_CLOSE, error)


async def await_result(function: Callable[[], Awaitable[object]]) -> None:
    """Call and await *function*. If it is a lambda, only the result shows whether it is async."""
    result = function()
    if not inspect.isawaitable(result):
        raise ConfigurationError(f"the function must be async, but it returned {type(result).__name__}")
    await result
