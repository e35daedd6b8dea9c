"""
`Feed`: the messages that have reached one run of a handler, and that the callback has not finished.

A run always has one, as `Inbox.feed`. The subclasses are in `handlers/delivery`:

    class             for                                         its messages wait
    ConnectionFeed    websockets, HTTP streams, Redis channels    in the connection's queue
    HandlerFeed       custom kinds that call `Hold.deliverer`     in their calls of `deliver`
    Feed itself       all others, and the time between runs       at the server, so there is nothing to do
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import Future
from math import inf
from typing import Any, ClassVar

from pydrm.agent.handles.work.replay import Replay

Deliver = Callable[[Any], Coroutine[Any, Any, None]]


class Feed:
    """
    Attributes:
        HAS_QUEUE: Whether it is a `ConnectionFeed`.
        HAS_HANDLER: Whether it is a `HandlerFeed`.
    """

    __slots__ = ()

    HAS_QUEUE: ClassVar[bool] = False
    HAS_HANDLER: ClassVar[bool] = False

    @property
    def replay(self) -> Replay:
        """Whether the next connection gets its messages again."""
        return Replay.CERTAIN

    def keeps(self, message: Any) -> bool:
        """Return whether the server can send the current *message* again, and a wait for it loses no later one."""
        return self.replay.waits

    @property
    def unsaved(self) -> range:
        """The consecutive numbers of the messages that a close might lose, including the current one."""
        return range(0)

    # --- a connection's queue ----------------------------------------------------------------------------------------

    @property
    def waiting(self) -> int | None:
        """How many messages wait for a call, including one that is being retried; None if it cannot tell."""
        return None

    @property
    def waiting_max(self) -> float:
        """How many messages may wait, if the app prefers newer ones to more. Otherwise infinite."""
        return inf

    def limit_read_ahead(self, size: int) -> None:
        """Stop reading if the queued messages take more than *size* bytes, until they are delivered."""

    def read_ahead(self) -> None:
        """Parse data that has arrived, so that `waiting` includes it. This may take milliseconds."""

    def drain(self, deadline: float, *, overlaps: bool) -> None:
        """Let their callbacks start until *deadline* despite a release. If it *overlaps*, later ones are not lost."""

    @property
    def is_draining(self) -> bool:
        """Whether a release still lets the current or the next message begin, because of `drain`."""
        return False

    async def catch_up(self) -> bool:
        """Wait until the queued messages are delivered. Return False if the callback is stuck on one."""
        return True

    def limit_retries(self, is_limited: bool = True) -> None:
        """Retry the current message only once more if the connection is lost, or withdraw that."""

    @property
    def ends_retries(self) -> bool:
        """Whether `limit_retries` applies now."""
        return False

    # --- a custom handler's calls ------------------------------------------------------------------------------------

    @property
    def error(self) -> Exception | None:
        """Why a callback has stopped the handler, or None."""
        return None

    @property
    def worker(self) -> asyncio.Task[None] | None:
        """The task that runs the callbacks of waiting calls, if one was needed."""
        return None

    @property
    def is_stopping(self) -> bool:
        """Whether the handler has been cancelled, or has exited."""
        return False

    @property
    def call_bytes(self) -> int:
        """The estimated memory of the call that waits for each buffered message, or 0 if hardly any does."""
        return 0

    def deliverer(self, name: str | Callable[..., object], redelivered: bool) -> Deliver | None:
        """Return the function of `Hold.deliverer`, or None if the kind delivers its own messages."""
        return None

    def run_handler_code[T](self, work: Awaitable[T]) -> Awaitable[T]:
        """Await a sender or a reconnector. It counts as part of the handler, even if a callback has called it."""
        return work

    def adopt_threads(self, jobs: Sequence[Future[Any]]) -> bool:
        """Leave the wait for *jobs* to `join` if they run a callback whose message is dropped. Return whether so."""
        return False

    def read_on(self) -> None:
        """Let a handler that waits for a buffered message read on, so that a handover gets its later ones too."""

    async def wait_for_pause(self, deadline: float) -> None:
        """Wait until the handler seems to have nothing left to read. After *deadline*, `close` logs a loss instead."""

    def stop(self, callback_s: float = 0.0) -> None:
        """Record that the handler is being cancelled. The running callback may take another *callback_s*."""

    async def finish_calls(self, timeout_s: float) -> None:
        """Give the waiting calls *timeout_s*, because the handler has exited. Then `close`."""

    def close(self) -> None:
        """Drop the waiting calls and all later ones, and cancel the running callback. Idempotent."""

    async def join(self) -> None:
        """
        Wait until that callback has ended. A cancellation is raised afterwards.

        Call this only once the handler and all tasks of its run except `worker` have ended, because a lost lease no
        longer ends the process from then on.
        """


NO_FEED = Feed()
