"""
A timer that calls a function periodically, and promptly after `wake`.
"""

import asyncio
from collections.abc import Callable


class Ticks:
    """Must be created on the loop that runs the ticks."""

    def __init__(self, tick: Callable[[], None], *, deadline_s: Callable[[], float]) -> None:
        """*deadline_s* is called after each tick and returns the maximum delay in seconds until the next one."""
        self._tick = tick
        self._deadline_s = deadline_s
        self._stopped = False
        self._woken = False
        self._timer: asyncio.TimerHandle | None = None

    def wake(self) -> None:
        """Schedule a tick. Calls before that tick runs are coalesced."""
        if not self._woken and not self._stopped:
            self._woken = True
            asyncio.get_running_loop().call_soon(self._run)

    def is_due_within(self, seconds: float) -> bool:
        """Return whether the timer fires within *seconds*."""
        return self._timer is not None and self._timer.when() <= asyncio.get_running_loop().time() + seconds

    def stop(self) -> None:
        """Stop ticking. Idempotent."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _run(self) -> None:
        self._woken = False
        if self._stopped:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        try:
            self._tick()
        finally:
            # After a `wake` during the tick, the next tick sets the timer.
            if not self._woken and not self._stopped:
                self._timer = asyncio.get_running_loop().call_later(self._deadline_s(), self._run)
