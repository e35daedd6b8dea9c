"""
`Mailbox`: passes calls from any thread to a loop. It is the only place where threads meet.

Calls run in the order in which they were posted. The loop is woken once for many calls: waking costs a system call, and
one change in the cluster can cause thousands of calls.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from threading import Lock
from typing import Any

from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.engine.mailbox")


class Mailbox:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._posted: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._woken = False
        self._lock = Lock()

    def post(self, call: Callable[..., object], *arguments: Any) -> None:
        """
        Run *call* on the loop, after everything that was posted before. May be called from any thread.

        Once the loop is closed, calls are dropped: nothing waits for them any more.
        """
        with self._lock:
            self._posted.append((call, arguments))
            if self._woken:
                return
            self._woken = True
        try:
            self._loop.call_soon_threadsafe(self._run)
        except RuntimeError:
            if not self._loop.is_closed():
                raise

    def _run(self) -> None:
        with self._lock:
            self._woken = False
            posted, self._posted = self._posted, deque()
        for call, arguments in posted:
            try:
                call(*arguments)
            except Exception:  # noqa: BLE001 (a border: one call that fails must not stop the others)
                _log.exception("a call from another thread failed: %r", call, extra=event("bug"))
