"""Tells whether a task has been cancelled since some point, and whether a handler's time to close is over."""

import asyncio
from typing import Any


class Cancellations:
    """
    Counts the requests to cancel *task* from now on. The default is the current task.

    `Task.cancelling` may not start at zero: code that cancels its own task can leave it raised.
    If that happens later, as in discord.py's `setup_hook`, it counts as a request, so a close seems overdue too early.
    """

    def __init__(self, task: asyncio.Task[Any] | None = None) -> None:
        self._task = task or asyncio.current_task()
        self.reset()

    def reset(self) -> None:
        self._earlier = self._task.cancelling() if self._task else 0

    @property
    def count(self) -> int:
        return self._task.cancelling() - self._earlier if self._task else 0

    @property
    def is_overdue(self) -> bool:
        """pydrm cancels a handler a second time when its time to close is over."""
        return self.count > 1
