"""Makes handlers wait, in order, while the process has no file descriptors to spare; see `system.file_limit`."""

import asyncio
from collections.abc import Callable
from itertools import islice

from pydrm.system.clock import Clock
from pydrm.system.file_limit import file_limit
from pydrm.system.log import event, get_logger

_log = get_logger(__name__)

# How many handlers may start after one count of the descriptors, and for how long that count is used.
_BATCH = 32
_COUNT_VALID_S = 0.1
# A few milliseconds of work.
_REPORT_BATCH = 200

# The polling intervals while handlers are starting, while only the reserve is left, and while nothing waits.
_STARTING_S = 0.025
_FULL_S = 0.5
_IDLE_S = 5.0


class FileQueue:
    """
    Runs on the application's event loop.

    Args:
        may_raise: Whether the limit may be raised while `run` is running.
    """

    def __init__(self, clock: Clock, *, may_raise: bool) -> None:
        self._clock = clock
        self._may_raise = may_raise
        self._room = 0
        self._counted_at = 0.0
        self._waiting: dict[int, asyncio.Event] = {}
        self._unreported: dict[int, Callable[[str], None]] = {}
        self._woken = asyncio.Event()
        self._has_warned = False

    async def enter(self, token: int, report: Callable[[str], None]) -> bool:
        """
        Wait until the handler with *token* may start. Call `started` once it has connected or failed.

        *report* is called with the reason if the wait may be long. The result is whether that has happened.
        """
        if not self._waiting:
            if not self._room or self._clock.now() - self._counted_at > _COUNT_VALID_S:
                self._room, self._counted_at = file_limit.room(_BATCH) or 0, self._clock.now()
            if self._room:
                self._room -= 1
                file_limit.starting(token)
                return False
            self._woken.set()
        turn = self._waiting[token] = asyncio.Event()
        self._unreported[token] = report
        try:
            await turn.wait()
            return token not in self._unreported
        finally:
            self._waiting.pop(token, None)
            self._unreported.pop(token, None)

    def has_reported(self, token: int) -> bool:
        """Return whether the handler with *token* is waiting, and has been told why."""
        return token in self._waiting and token not in self._unreported

    def started(self, token: int) -> None:
        """Record that the handler with *token* has opened its files, or has ended. Idempotent."""
        file_limit.started(token)

    async def run(self) -> None:
        """Let waiting handlers start, until cancelled. Also check the limit regularly, since files open at any time."""
        if self._may_raise:
            file_limit.raisers.add(self)
        try:
            while True:
                self._woken.clear()
                timer = asyncio.get_running_loop().call_later(self._admit(), self._woken.set)
                try:
                    await self._woken.wait()
                finally:
                    timer.cancel()
        finally:
            file_limit.raisers.discard(self)

    def _admit(self) -> float:
        """Start the handlers for which there is room, and return the seconds until the next check."""
        room = file_limit.room(_BATCH)
        if not self._waiting:
            # The problem lasts a few seconds longer than the wait, so a process near its limit doesn't flood the logs.
            if self._has_warned and not file_limit.problem:
                self._has_warned = False
                _log.warning("resources no longer wait for files", extra=event("process.file_limit_reached"))
            return _IDLE_S
        if room is not None:
            for token in list(islice(self._waiting, room)):
                file_limit.starting(token)
                self._waiting.pop(token).set()
            return _STARTING_S
        is_new, problem = not file_limit.problem, file_limit.reached()
        if is_new:
            self._has_warned = True
            _log.warning("resources are waiting, because %s", problem, extra=event("process.file_limit_reached"))
        for token in list(islice(self._unreported, _REPORT_BATCH)):
            self._unreported.pop(token)(problem)
        return _STARTING_S if self._unreported else _FULL_S
