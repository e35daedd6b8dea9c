"""Lets a graceful release wait for the message callback that is running, and keeps new ones from starting."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar

import msgspec

# Set while a callback that may be retried is running, and inherited by the tasks that it starts. It collects the
# callback's attempts to send on lost connections, as the fencing token of the hold and the error.
lost_sends: ContextVar[list[tuple[int, Exception]] | None] = ContextVar("pydrm_lost_sends", default=None)


# Tens of thousands of holds have one each, so exclude it from garbage collection.
class RunningCall(msgspec.Struct, gc=False):
    """
    The state of a hold's message callbacks, which run one at a time.

    Attributes:
        is_running: Whether a callback is running.
        is_closing: Whether the hold is being released. No new message may be delivered.
    """

    is_running: bool = False
    is_closing: bool = False
    _returned: asyncio.Future[None] | None = None

    def begin(self) -> None:
        self.is_running = True

    def end(self) -> None:
        """Record that the callback has returned. `wait` resumes only after the caller's next `await`."""
        self.is_running = False
        if self._returned is not None and not self._returned.done():
            self._returned.set_result(None)

    async def wait(self, timeout_s: float) -> bool:
        """Wait until no callback is running. Return False after *timeout_s* seconds."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        # A loop, because one message may go to several callbacks.
        while self.is_running and (left_s := deadline - loop.time()) > 0:
            self._returned = loop.create_future()
            await asyncio.wait({self._returned}, timeout=left_s)
        self._returned = None
        return not self.is_running
