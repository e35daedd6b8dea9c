"""
`Stop`: ends one run of a handler although its hold remains, for a `reconnect` or because the lease is about to expire.

A handler is cancelled once, whatever the number of reasons, because a second cancellation would interrupt its close.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)


class Stop:
    """
    Args:
        on_begin: Called when the handler is cancelled.

    Attributes:
        has_begun: Whether the handler has been cancelled.
    """

    def __init__(self, context: HoldContext, task: asyncio.Task[Any], on_begin: Callable[[], None]) -> None:
        self.has_begun = False
        self._context = context
        self._task = task
        self._on_begin = on_begin
        self._cancellations = self._earlier_cancellations = 0
        self._overdue: asyncio.TimerHandle | None = None

    def begin(self, timeout_s: float, callback_s: float = 0.0) -> None:
        """
        Cancel the handler. After *timeout_s*, shut down its sockets and cancel it again. Idempotent.

        A callback to which another task has delivered a message may run for another *callback_s*.
        """
        if not self.has_begun:
            # A handler that has cancelled its own task may have left the count raised for good.
            self.has_begun, self._earlier_cancellations = True, self._task.cancelling()
            self._on_begin()
            self._cancel()
            self._context.inbox.feed.stop(callback_s)
            self._overdue = asyncio.get_running_loop().call_later(timeout_s, self._force_close, timeout_s)

    def end(self) -> bool:
        """Undo `begin`, because the handler has exited. Return whether something else has cancelled it. Idempotent."""
        if self._overdue is not None:
            self._overdue.cancel()
        for _ in range(self._cancellations):
            self._task.uncancel()
        self._cancellations = 0
        return self._task.cancelling() > self._earlier_cancellations

    def _force_close(self, timeout_s: float) -> None:
        warn_of_overdue_close(timeout_s, log_fields(self._context))
        self._context.disconnect()
        self._context.inbox.feed.close()
        self._cancel()

    def _cancel(self) -> None:
        self._cancellations += 1
        self._task.cancel()


def warn_of_overdue_close(timeout_s: float, fields: Mapping[str, object]) -> None:
    """Log that the handler which *fields* identify is about to be force-closed."""
    logger.warning(
        "close timed out after %.3g s; force-closing", timeout_s, extra=event("resource.close_overdue", fields)
    )
