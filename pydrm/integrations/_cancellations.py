"""Tells whether a task has been cancelled since some point, and whether a handler's time to close is over."""

from __future__ import annotations

import asyncio


class Cancellations:
    """
    Counts the requests to cancel the current task from now on.

    `Task.cancelling` may not start at zero: before Python 3.13, a `TaskGroup` whose child fails can leave it raised.
    If that happens later, as in an SDK's startup hook, it counts as a request, so a close seems overdue too early.
    """

    def __init__(self) -> None:
        self._task = asyncio.current_task()
        self._earlier = self._task.cancelling() if self._task else 0

    @property
    def count(self) -> int:
        return self._task.cancelling() - self._earlier if self._task else 0

    @property
    def is_overdue(self) -> bool:
        """pydrm cancels a handler a second time when its time to close is over, and never a third time."""
        return self.count > 1
