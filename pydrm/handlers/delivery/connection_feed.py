"""
`ConnectionFeed`: a `Consumer` with a queue. It decides what becomes of the queued messages when the connection ends.

    the connection ends for              its messages are
    a reconnect or `max_age`             all delivered, as far as possible while it is still open
    a move, a change, a pause or a stop  delivered for some seconds, unless the app resumes from a checkpoint
    anything else on this node           dropped

Event ids don't count as such a checkpoint, because many servers send them but never resume.

Without a checkpoint, the dropped messages are lost. They are counted, and logged in one record.

With `overlap`, the next holder receives everything from the moment it connected, and this one owes the rest. If reading
is behind, part of that is still in the socket or at the server. So reading continues until it has caught up. If it
doesn't in time, the size of the loss is unknown, and the log says "at least".
"""

import asyncio
import logging
from abc import abstractmethod
from collections.abc import Callable
from functools import partial
from math import inf

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.message import Message
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.handles.work.feed import Feed
from pydrm.handlers.delivery.callbacks import Callback
from pydrm.handlers.delivery.consumer import Consumer
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.decoding import PositionFinder
from pydrm.handlers.delivery.positions import has_saved_position
from pydrm.system.log import event

# How long a reconnect waits for the messages that arrived after it was requested. A busy queue may never be empty.
CATCH_UP_S = 1.0

# How often an overlapping move checks whether reading has caught up.
_BEHIND_CHECK_S = 0.01


class ConnectionFeed[T, M: Message](Consumer[T, M], Feed):
    """A subclass reads the connection, and delivers its messages between `open_queue` and `close_queue`."""

    __slots__ = (
        "_behind_check",
        "_deadline",
        "_has_resumed",
        "_last",
        "_limited_message",
        "_overlaps",
    )

    HAS_QUEUE = True

    def __init__(
        self,
        context: HoldContext,
        callback: Callback | None,
        counts: Counts,
        position_path: PositionFinder | None = None,
    ) -> None:
        super().__init__(context, callback, counts, position_path)
        # Messages are identified by the value of `finished` during their delivery. A drain ends before `_last`.
        self._last: float = 0
        self._limited_message: int | None = None
        self._deadline = -inf
        self._overlaps = False
        # Set while an overlapping drain has not caught up with the server, also after its deadline.
        self._behind_check: asyncio.TimerHandle | None = None
        self._has_resumed = False

    @property
    @abstractmethod
    def is_open(self) -> bool: ...

    @property
    @abstractmethod
    def queued(self) -> int:
        """The number of messages that wait behind the one that is being delivered."""

    @abstractmethod
    def watch_reading(self) -> Callable[[], bool]:
        """Return a function that tells whether some of what the server has sent so far may still be unread."""

    def stop_reading(self) -> bool:
        """Close the connection, unless replies or other resources need it. Return whether it is closed."""
        return False

    def open_queue(self) -> None:
        """Become the feed of the current run."""
        self._context.inbox.feed_opens(self)
        self._has_resumed = has_saved_position(self._context)

    @property
    def unsaved(self) -> range:
        first = self.finished
        return range(first, first + self._size) if self.replay.drains else range(0)

    @property
    def waiting(self) -> int:
        if self.takes_batches:
            return self._size
        return self.queued + self._context.inbox.is_retrying

    def drain(self, deadline: float, *, overlaps: bool) -> None:
        if not self.replay.drains:
            return
        self._deadline = deadline
        self._overlaps = overlaps
        if overlaps:
            self._last = inf
            self._read_until_caught_up(self.watch_reading())
        else:
            self._limit_drain()

    def _read_until_caught_up(self, is_behind: Callable[[], bool]) -> None:
        if self._behind_check is not None and not self.is_open:
            return  # the unread data is lost with the connection
        if is_behind():
            self._behind_check = asyncio.get_running_loop().call_later(
                _BEHIND_CHECK_S, self._read_until_caught_up, is_behind
            )
        else:
            self._behind_check = None
            self._limit_drain()
            self._context.calls.notify()

    def _limit_drain(self) -> None:
        """End the drain after the messages that have arrived so far."""
        is_closed = self.stop_reading()
        self._last = inf if is_closed else self.finished + self._size

    @property
    def is_draining(self) -> bool:
        has_more = self._last == inf or self._has_message_before(self._last)
        return has_more and self._context.clock.now() < self._deadline and self.replay.drains

    async def catch_up(self) -> bool:
        calls = self._context.calls
        last = self.finished + self._size
        while self._has_message_before(last):
            before = self.finished
            is_done = await calls.until(lambda: not self._has_message_before(last), calls.patience_s)
            if not is_done and self.finished == before:
                return False
        await calls.until(lambda: not self._size, CATCH_UP_S)
        return not self._context.inbox.is_retrying

    def limit_retries(self, is_limited: bool = True) -> None:
        self._limited_message = self.finished if is_limited and self.is_delivering else None

    @property
    def ends_retries(self) -> bool:
        return self._limited_message == self.finished and not self.is_open

    def close_queue(self) -> None:
        """Count and log the messages that are lost, because nothing more is delivered."""
        self._context.inbox.feed_closes()
        lost = self._size
        if self._overlaps:
            # The next holder has received the later ones.
            lost = int(min(lost, self._last - self.finished))
        has_unread = self._behind_check is not None
        if self._behind_check is not None:
            self._behind_check.cancel()
        if lost <= 0 and not has_unread:
            return
        report = partial(record_loss, lost, self._context, self._counts, self.LOGGER, has_unread=has_unread)
        if self.replay.loses:
            report()
        elif not (self._has_resumed or has_saved_position(self._context)):
            self._watch_first_checkpoint(report)

    def _watch_first_checkpoint(self, report: Callable[[], None]) -> None:
        """Call *report* later if the pending checkpoint is never saved, as in a partition."""

        def check(waiter: Waiter) -> None:
            # The waiter also fails if the release has saved the checkpoint.
            if waiter.exception() is not None and not has_saved_position(self._context):
                report()

        waiter: Waiter = asyncio.get_running_loop().create_future()
        waiter.add_done_callback(check)
        self._context.position.note(self._context.position.read(), waiter=waiter)

    @property
    def _size(self) -> int:
        return self.is_delivering + self.queued

    def _has_message_before(self, number: float) -> bool:
        # The size matters because messages also leave a queue by overflowing.
        return self.finished < number and self._size > 0


def warn_of_overflow(context: HoldContext, logger: logging.Logger) -> None:
    """Log that a full queue drops messages. Call it once per connection."""
    extra = event("message.overflow", log_fields(context))
    logger.warning("the callback is too slow; the oldest messages are dropped", extra=extra)


def record_loss(
    lost: int, context: HoldContext, counts: Counts, logger: logging.Logger, *, has_unread: bool = False
) -> None:
    """Count and log the *lost* messages of a closed connection. If it *has_unread* data, more may be lost."""
    counts.dropped_messages += lost
    context.inbox.messages_lost(lost)
    text = "the connection was closed with undelivered messages, and there is no checkpoint; dropped: "
    text += "at least %d, because reading had not caught up with the server" if has_unread else "%d"
    logger.warning(text, lost, extra=event("callback.abandoned", log_fields(context)))
