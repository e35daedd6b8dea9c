"""`Calls`: which of the application's code is running for one hold, and a way to wait until its work changes."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from pydrm.agent.handles.work.buffered import Repeat
from pydrm.errors import Fenced
from pydrm.system.clock import Clock


class NotCalled(Fenced):
    """The hold had ended, so the application's function was not called."""


# Tens of thousands of holds have one each, so exclude it from garbage collection.
class Calls(msgspec.Struct, gc=False):
    """
    The code that calls the application says when a call begins and ends.

    Attributes:
        patience_s: How long a reconnect waits for a call. After that, the call counts as hung.
        callback_task: The task in which a message callback is running, or None. They run one at a time.
        callback_began_at, callback_ended_at: When a callback last began, and last ended.
        repeat: Set while the running callback has a message that has failed or is buffered.
        turn_waits: How often a message has had to wait for a turn.
    """

    clock: Clock
    patience_s: float = 20.0
    callback_task: asyncio.Task[Any] | None = None
    callback_began_at: float = 0.0
    callback_ended_at: float = 0.0
    repeat: Repeat | None = None
    turn_waits: int = 0
    # When the running hook or method of a source began.
    _hook_began_at: float | None = None
    # The number of calls that have a thread or wait for one.
    _threads: int = 0
    _turns: tuple[asyncio.Future[None], ...] = ()
    _returned: asyncio.Future[None] | None = None

    async def until(self, is_done: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until *is_done*, which is checked after each `notify`. Return False after *timeout_s* seconds."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        # A loop, because one message may go to several callbacks.
        while not is_done() and (left_s := deadline - loop.time()) > 0:
            self._returned = self._returned or loop.create_future()
            done, _ = await asyncio.wait({self._returned}, timeout=left_s)
            if not done:
                break
        return is_done()

    def notify(self) -> None:
        """Record that some work of the hold has finished, in whichever part."""
        returned, self._returned = self._returned, None
        if returned is not None:
            returned.set_result(None)

    # --- callbacks ---------------------------------------------------------------------------------------------------

    def begin(self, now: float, repeat: Repeat | None = None) -> int:
        """Record that a callback begins in the current task, and return the task's `cancelling` count."""
        task = self.callback_task = asyncio.current_task()
        assert task is not None
        self.callback_began_at = now
        self.repeat = repeat
        return task.cancelling()

    def end(self, now: float) -> None:
        """Record that the callback has returned. `until` resumes only after the caller's next `await`."""
        self.callback_task = self.repeat = None
        self.callback_ended_at = now
        if self._returned is not None:
            self.notify()

    @property
    def is_running(self) -> bool:
        """Whether a message callback is running."""
        return self.callback_task is not None

    @property
    def has_hung(self) -> bool:
        """Whether the current callback has been running for at least `patience_s`."""
        return self.is_running and self.clock.now() - self.callback_began_at >= self.patience_s

    def set_patience(self, patience_s: float) -> None:
        self.patience_s = patience_s

    def fail_callback(self) -> None:
        """Raise CancelledError in the running callback. Its task is not cancelled, so that is an ordinary failure."""
        if self.callback_task is not None and self.callback_task.cancel("it has hung, and reconnect was called"):
            self.callback_task.uncancel()

    # --- hooks and threads -------------------------------------------------------------------------------------------

    def hook_begins(self) -> None:
        """Record that the handler waits for a hook, or for a method of a source."""
        self._hook_began_at = self.clock.now()

    def hook_ends(self) -> None:
        self._hook_began_at = None

    def thread_begins(self) -> None:
        """Record that a call has a thread or waits for one, so that cancelling it has no effect."""
        self._threads += 1

    def thread_ends(self) -> None:
        self._threads -= 1

    @property
    def async_call_began_at(self) -> float | None:
        """When the running callback or hook began. None if there is none, or if it needs a thread."""
        if self._threads:
            return None
        return self.callback_began_at if self.is_running else self._hook_began_at

    # --- turns -------------------------------------------------------------------------------------------------------

    @property
    def awaits_turn(self) -> bool:
        """Whether a message only waits because other callbacks have kept the event loop busy."""
        return bool(self._turns)

    @contextmanager
    def awaiting_turn(self, future: asyncio.Future[None]) -> Iterator[None]:
        """Record a wait for *future*, which `end_turn_waits` resolves early; see `Turns`."""
        self._turns += (future,)
        self.turn_waits += 1
        try:
            yield
        finally:
            self._turns = tuple(one for one in self._turns if one is not future)

    async def turn_passed(self) -> None:
        """Wait until a message that `awaits_turn` is woken. It may have to wait again."""
        await asyncio.wait(self._turns, return_when=asyncio.FIRST_COMPLETED)

    def end_turn_waits(self) -> None:
        """Wake the messages that wait for a turn, so that they ask for a better place."""
        for future in self._turns:
            if not future.done():
                future.set_result(None)
