"""Lets a graceful release or a reconnect wait for the work that is running, and keeps new work from starting."""

import asyncio
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf
from typing import Any

import msgspec

from pydrm.agent.handles.work.buffered import NO_BUFFER, BufferedMessages, Repeat
from pydrm.agent.handles.work.feed import NO_FEED, Feed
from pydrm.errors import Fenced
from pydrm.system.clock import Clock

# Set while a callback that may be retried is running, and inherited by the tasks that it starts. It collects the
# callback's attempts to send on lost connections, as the fencing token of the hold and the error.
lost_sends: ContextVar[list[tuple[int, Exception]] | None] = ContextVar("pydrm_lost_sends", default=None)


class Releasing(Exception):
    """The hold is being released, so no new work may start. A handler may let this propagate."""


class NotCalled(Fenced):
    """The hold had ended, so the application's function was not called."""


# Tens of thousands of holds have one each, so exclude it from garbage collection.
class RunningWork(msgspec.Struct, gc=False):
    """
    The work that is running for a hold, as `Hold._calls`. Kinds say when work begins and ends, and set no attribute.

    Attributes:
        patience_s: How long a reconnect waits for a call. After that, the call counts as hung.
        is_closing: Whether the handler is being stopped. No new work may start, and no callback is retried. Messages
            may, because running work can be waiting for one, as a sender waits for its response.
        stops_messages: Whether the close has gone further, so that only a feed that `is_draining` may deliver one.
        feed: The messages of the current run.
        buffer: The messages of a live feed that wait in memory. They outlive the run.
        repeat: Set while the running callback has a message that has failed or is buffered.
        blamed_errors: The kinds of error that only some messages have caused.
        is_released: Whether the hold is ending, and the buffer with it.
        has_stopped_buffer: Whether the release has given the buffer all its time.
        callback_task: The task in which a message callback is running, or None. They run one at a time.
        callback_began_at, callback_ended_at: When a callback last began, and last ended.
        is_retrying: Whether a callback has failed, and its message is being retried in place.
        is_working_off: Whether a close is letting a feed that is behind work as usual.
        lost_messages: How many messages were dropped with the connections of this hold.
        defers_sends: Whether `drm.send` has to wait for the next connection.
        turn_waits: How often a message has had to wait for a turn.
    """

    clock: Clock
    patience_s: float = 20.0
    is_closing: bool = False
    stops_messages: bool = False
    feed: Feed = NO_FEED
    buffer: BufferedMessages = NO_BUFFER
    repeat: Repeat | None = None
    blamed_errors: frozenset[Hashable] = frozenset()
    is_released: bool = False
    has_stopped_buffer: bool = False
    callback_task: asyncio.Task[Any] | None = None
    callback_began_at: float = 0.0
    callback_ended_at: float = 0.0
    is_retrying: bool = False
    is_working_off: bool = False
    lost_messages: int = 0
    defers_sends: bool = False
    turn_waits: int = 0
    _buffer_drains_until: float = -inf
    _buffer_pauses: int = 0
    _repeats_hook: bool = False
    _pauses_itself: bool = False
    _cleaned_up_at: float = inf
    # When the running hook or method of a source began.
    _hook_began_at: float | None = None
    # The number of calls that have a thread or wait for one.
    _threads: int = 0
    _work: dict[object, tuple[str, Callable[[], object] | None]] | None = None
    _turns: tuple[asyncio.Future[None], ...] = ()
    _returned: asyncio.Future[None] | None = None

    @property
    def label(self) -> str:
        """Names the newest work for which a release would wait, or is empty."""
        return next(reversed(self._work.values()))[0] if self._work else ""

    @property
    def is_running(self) -> bool:
        """Whether a message callback is running."""
        return self.callback_task is not None

    @property
    def has_hung(self) -> bool:
        """Whether the current callback has been running for at least `patience_s`."""
        return self.is_running and self.clock.now() - self.callback_began_at >= self.patience_s

    @property
    def is_draining(self) -> bool:
        """Whether another message is to be delivered despite `stops_messages`."""
        return not self.is_retrying and self.feed.is_draining

    @property
    def is_calling(self) -> bool:
        """Whether a callback is running, or a message that no queue accounts for is waiting for its turn."""
        return self.is_running or (self.awaits_turn and not self.feed.HAS_QUEUE)

    @property
    def unsaved(self) -> range:
        """The consecutive numbers of the messages that a close might lose. The feed's follow the buffered ones."""
        queued = self.feed.unsaved
        return range(queued.start - self.buffer.waiting, queued.stop) if self.is_released else queued

    @property
    def may_call_buffered(self) -> bool:
        if self._buffer_pauses:
            return False
        return not self.stops_messages or self.clock.now() < self._buffer_drains_until

    @property
    def is_cleaned_up(self) -> bool:
        """Whether a generator hook or a custom handler may have closed something that a callback needs."""
        return self._cleaned_up_at < inf

    @property
    def delivers_before_pause(self) -> bool:
        """Whether a pause should deliver the queued messages before it closes the resource."""
        # A callback that pauses its own resource expects no further messages.
        if self._pauses_itself:
            return False
        # While a stalled feed stays open, more messages arrive and are lost.
        is_stalled = self.is_retrying or self.buffer.is_failing or self.has_hung
        return not is_stalled

    @property
    def has_more(self) -> bool:
        """Whether another message of the feed or the buffer is to be delivered despite `stops_messages`."""
        return self.is_draining or (self.buffer.is_busy and self.may_call_buffered)

    @property
    def async_call_began_at(self) -> float | None:
        """When the running callback or hook began. None if there is none, or if it needs a thread."""
        if self._threads:
            return None
        return self.callback_began_at if self.is_running else self._hook_began_at

    @property
    def awaits_turn(self) -> bool:
        """Whether a message only waits because other callbacks have kept the event loop busy."""
        return bool(self._turns)

    @property
    def is_urgent(self) -> bool:
        """Whether a release is waiting for messages of this hold, so that they go ahead of other resources'."""
        return self.is_closing and (self.feed.is_draining or self.buffer.waiting > 0 or not self.feed.HAS_QUEUE)

    @contextmanager
    def awaiting_turn(self, future: asyncio.Future[None]) -> Iterator[None]:
        """Record a wait for *future*, which a release resolves early; see `Turns`."""
        self._turns += (future,)
        self.turn_waits += 1
        try:
            yield
        finally:
            self._turns = tuple(one for one in self._turns if one is not future)
            if self.is_closing:
                self.notify()

    async def turn_passed(self) -> None:
        """Wait until a message that `awaits_turn` is woken. It may have to wait again."""
        await asyncio.wait(self._turns, return_when=asyncio.FIRST_COMPLETED)

    def fail_callback(self) -> None:
        """Raise CancelledError in the running callback. Its task is not cancelled, so that is an ordinary failure."""
        if self.callback_task is not None and self.callback_task.cancel("it has hung, and reconnect was called"):
            self.callback_task.uncancel()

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

    def retries_begin(self) -> None:
        """Record that a callback has failed, and that its message is retried."""
        self.is_retrying = True

    def retries_end(self) -> None:
        self.is_retrying = False

    def feed_opens(self, feed: Feed) -> None:
        """Record that the current run delivers its messages from *feed*."""
        self.feed = feed

    def feed_closes(self) -> None:
        self.feed = NO_FEED
        self.notify()

    def buffer_opens(self, buffer: BufferedMessages) -> None:
        self.buffer = buffer

    def buffer_closes(self, buffer: BufferedMessages) -> None:
        if self.buffer is buffer:
            self.buffer = NO_BUFFER
            self.notify()

    @contextmanager
    def pausing_buffer(self) -> Iterator[None]:
        """Start no buffered call during this block, because a resource's hooks and callbacks never overlap."""
        self._buffer_pauses += 1
        try:
            yield
        finally:
            self._buffer_pauses -= 1
            if self.buffer.waiting:
                self.notify()

    async def wait_for_buffered_call(self) -> None:
        """Wait for the one that is running, until it has taken `patience_s`. Call it within `pausing_buffer`."""
        if self.buffer.is_calling:
            took_s = self.clock.now() - self.callback_began_at if self.is_running else 0.0
            await self.until(lambda: not self.buffer.is_calling, self.patience_s - took_s)

    def cleans_up(self) -> None:
        """Record that the cleanup of a generator hook or a custom handler begins, or has ended."""
        self._cleaned_up_at = self.clock.now()

    def resource_opens(self) -> None:
        self._cleaned_up_at = inf

    def callback_worked(self) -> None:
        """Record that the latest callback has succeeded with I/O. If it began after a cleanup, it lacks nothing."""
        if self.callback_began_at > self._cleaned_up_at:
            self._cleaned_up_at = inf

    def repeat_hook(self) -> None:
        """Record that the next connection only opens so that its hook runs after the buffered messages."""
        self._repeats_hook = True

    def take_hook_repeat(self) -> bool:
        """Return whether `repeat_hook` was called for the connection that has just opened."""
        is_repeat, self._repeats_hook = self._repeats_hook, False
        return is_repeat

    def blame(self, kind: Hashable) -> None:
        """Record that errors of *kind* have cost a message, although a later one has worked."""
        self.blamed_errors |= {kind}

    def pause_requested(self) -> None:
        """Record that the resource's own code has called `pause` for it."""
        self._pauses_itself = True

    def release_begins(self) -> None:
        self.is_released = True
        self.buffer.hurry()

    def stop_buffer(self) -> None:
        self.has_stopped_buffer = True
        self.buffer.stop()

    def drain(self, deadline: float, *, overlaps: bool) -> None:
        """Let the callbacks of unsaved messages start until *deadline*, despite `stop_messages`."""
        self.feed.drain(deadline, overlaps=overlaps)
        if self.is_released:
            self._buffer_drains_until = deadline

    def messages_lost(self, count: int) -> None:
        """Record that a connection was closed with messages that nobody will get again."""
        self.lost_messages += count

    @contextmanager
    def finishing(self, label: str, on_close: Callable[[], object] | None = None) -> Iterator[None]:
        """
        Make a graceful release wait for this block, within `drain_timeout` and the lease. Blocks may overlap.

        The handler is cancelled at its first `await` after the last block. So include whatever records the result.

        Args:
            label: Names the work in the status, such as "the request".
            on_close: Called when a release begins.

        Raises:
            Releasing: The release has already begun, and the block was not entered.
        """
        if self.is_closing:
            raise Releasing
        work = self._work = self._work or {}
        work[key := object()] = (label, on_close)
        try:
            yield
        finally:
            del work[key]
            if not work:
                self._work = None
                self.notify()

    def reopen(self, patience_s: float) -> None:
        """Let all work start, because the handler is about to run for the first time, or again."""
        self.is_closing = self.stops_messages = False
        self.patience_s = patience_s

    def close(self) -> None:
        """Keep new work from starting."""
        self.is_closing = True
        for future in self._turns:
            if not future.done():
                future.set_result(None)
        for _, on_close in list((self._work or {}).values()):
            if on_close is not None:
                on_close()

    def stop_messages(self) -> None:
        """After `close`, keep new messages from starting too, unless the feed is draining."""
        self.is_closing = self.stops_messages = True

    @contextmanager
    def working_off(self) -> Iterator[None]:
        self.is_working_off = True
        try:
            yield
        finally:
            self.is_working_off = False

    async def wait_for_hook(self, timeout_s: float) -> bool:
        """Wait until no `finishing` block is running. Return False after *timeout_s* seconds."""
        return await self.until(lambda: not self._work, timeout_s)

    @contextmanager
    def deferring_sends(self) -> Iterator[None]:
        self.defers_sends = True
        try:
            yield
        finally:
            self.defers_sends = False

    async def wait_for_senders(self) -> None:
        """Wait for the running senders, for at most `patience_s`. Call it within `deferring_sends`."""
        await asyncio.sleep(0)  # a sender's task may not have started yet
        await self.wait_for_hook(self.patience_s)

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
        """Record that some work has finished."""
        returned, self._returned = self._returned, None
        if returned is not None:
            returned.set_result(None)
