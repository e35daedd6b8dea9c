"""
`Consumer`: decodes each message, passes it to the callback, alone or in a `Batch`, and then notes the checkpoint.

It doesn't read. The Redis kinds pass it what they have received, and `Receiver` adds the loop for other connections.

A callback may change `message.data`. So the position is read before the call, and a retry's data is decoded again.
"""

import logging
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, ClassVar

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.message import Message
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.outcomes.work_record import CALLBACK_SCOPES
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.core.state.records.failures import Scope
from pydrm.core.state.records.resource import Json
from pydrm.errors import Reconnect
from pydrm.handlers.delivery.batches import Batch
from pydrm.handlers.delivery.callbacks import Callback, Retried
from pydrm.handlers.delivery.calling import Buffered, CallbackFailed, MessageCall
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.decoding import EmptyMessage, PositionFinder
from pydrm.handlers.delivery.invocation import RetriesEnded
from pydrm.handlers.fields.unused_position import warn_once
from pydrm.system.log import event

_UNDECODABLE = FailedAttempt("", brief="the messages could not be decoded", scope=Scope.MESSAGE)

# So many messages without a position are suspect, if a resource has never had one.
_HEARTBEATS_MAX = 20


class Consumer[T, M: Message](ABC):
    """
    A subclass decodes the data of one connection, of type *T*, to messages of type *M*.

    Attributes:
        PROPAGATED_ERRORS: The errors of a callback that end the connection; see `MessageCall`.
        finished: The number of messages that were delivered, skipped or buffered.
        is_delivering: Whether a message or a batch is being delivered. It stays set if that is interrupted.
    """

    __slots__ = (
        "_batch",
        "_callback",
        "_context",
        "_counts",
        "_has_checked_path",
        "_hold",
        "_position_path",
        "_received_position",
        "_skipped_at",
        "_warned",
        "finished",
        "is_delivering",
    )

    LOGGER: ClassVar[logging.Logger]
    PROPAGATED_ERRORS: ClassVar[tuple[type[Exception], ...]] = ()

    def __init__(
        self,
        context: HoldContext,
        callback: Callback | None,
        counts: Counts,
        position_path: PositionFinder | None = None,
    ) -> None:
        self._context = context
        # For the subclass's messages, each of which would otherwise call the property.
        self._hold = context.hold
        self._callback = callback
        self._counts = counts
        self._position_path = position_path
        # The position in the message that is being delivered, or in the first of a batch, before any call.
        self._received_position: Json = None
        # Further warnings about this connection's messages are logged at DEBUG level.
        self._warned = False
        self._has_checked_path = False
        self._skipped_at = 0.0
        self.finished = 0
        self.is_delivering = False
        self._batch: Batch[T, M] | None = None
        if isinstance(callback, Retried) and callback.batch is not None:
            self._batch = Batch(callback.batch, position_path)

    @property
    def takes_batches(self) -> bool:
        """Whether the callback takes a list. `deliver` then passes a list of one."""
        return self._batch is not None

    async def deliver(self, data: T) -> None:
        """Call the callback with *data*, and note the checkpoint unless it fails. Raises Fenced if the hold ended."""
        try:
            message = self._message(data)
        except (ValueError, RecursionError) as error:
            message = None
            self._report_undecodable(error)
        if message is None:
            self._context.calls.notify()
            self.finished += 1
            self.is_delivering = False
            if not self._context.inbox.buffer.waiting:
                self._advance(data, None)
            await self._share_loop()
            return
        path = self._position_path
        position = None
        if path is not None:
            position = self._received_position = path.of(message.data)
        self.is_delivering = True
        # Keywords, or a method that both callers share, would add to the cost of every message.
        logger, errors, decode = self.LOGGER, self.PROPAGATED_ERRORS, self._decode_again
        try:
            await MessageCall(
                self._callback, message, self._context, self._counts, logger, self._describe, errors, decode, data
            ).run()
        except (CallbackFailed, Buffered) as error:
            self._advance_later(error)
            self.finished += 1
            self.is_delivering = False
            return
        except Reconnect as request:
            self.is_delivering = isinstance(request, RetriesEnded)
            raise self._reconnecting(request) from None
        self.finished += 1
        self.is_delivering = False
        if path is not None and position is None:
            position = path.of(message.data)  # the callback may have added one
            if position is None:
                self._check_position_path()
        self._advance(data, position)

    async def deliver_in_batches(self, received: Sequence[T]) -> None:
        """Like `deliver`, for all that was *received*, if the callback `takes_batches`. See `_advance_batch`."""
        batch = self._batch
        assert batch is not None
        start = 0
        while start < len(received):
            end = start + batch.room
            batch.data += received[start:end]
            await self._deliver_batch(batch)
            start = end

    @abstractmethod
    def _message(self, data: T) -> M | None:
        """Decode *data*; return None if it has nothing for the callback. Raises ValueError or RecursionError."""

    def _decode_again(self, data: T) -> Any:
        """Return a new value for the `data` of the message that *data* was decoded to."""
        message = self._message(data)
        assert message is not None
        return message.data

    async def _deliver_batch(self, batch: Batch[T, M]) -> None:
        """Call the callback until *batch* is empty. If this raises, the unfinished messages remain in *batch*."""
        count = batch.decode(self._message)
        if count:
            self._context.attempts.note_message(count)
        while batch.data:
            first = batch.messages[0]
            if first is None:
                self._finish(batch.remove(1))
                self._context.calls.notify()
                await self._share_loop()
                continue
            if self._position_path is not None:
                self._received_position = self._position_path.of(first.data)
            self.is_delivering = True
            call = MessageCall(
                self._callback,
                first,
                self._context,
                self._counts,
                self.LOGGER,
                describe=self._describe,
                let_through=self.PROPAGATED_ERRORS,
                decode=self._decode_again,
                batch=batch,
            )
            try:
                await call.run()
            except (CallbackFailed, Buffered) as error:
                self._advance_later(error)
                self.is_delivering = False
                self._count_finished(batch.remove_buffered() if isinstance(error, Buffered) else batch.remove(1))
                continue
            except Reconnect as request:
                raise self._reconnecting(request) from None
            self.is_delivering = False
            self._finish(batch.remove_called())
            # The last message came after any undecodable one, so the resource is not failing.
            self._context.attempts.worked(CALLBACK_SCOPES)

    async def _share_loop(self) -> None:
        """
        Wait for a turn after skipping a message, because one read can hold thousands that reach no callback.

        Account for that message first, so that a cancellation doesn't count it as dropped.
        """
        turns, now = self._counts.turns, self._counts.now()
        if now >= turns.ends_at:
            # A quiet resource must still go first, although its keepalives are skipped too.
            idle_since = max(self._context.calls.callback_ended_at, self._skipped_at)
            now = await turns.wait(self._context, self._context.resource.id, now, idle_since)
        self._skipped_at = now

    def _finish(self, done: list[tuple[T, M | None]]) -> None:
        """Account for the part of a batch that is *done*, and note the checkpoint after it."""
        self._count_finished(done)
        if not self._context.inbox.buffer.waiting:
            self._advance_batch(done)

    def _count_finished(self, done: list[tuple[T, M | None]]) -> None:
        for data, message in done:
            if message is None:
                try:
                    self._message(data)
                except (ValueError, RecursionError) as error:
                    self._report_undecodable(error)
        self.finished += len(done)

    def _advance_later(self, error: CallbackFailed | Buffered) -> None:
        """If *error* says that messages are buffered, note the checkpoint once each has been handled."""
        if isinstance(error, Buffered):
            for call in error.calls:
                call.advance = self._advance_buffered

    def _advance_buffered(self, data: T, message: M) -> None:
        path, position = self._position_path, None
        if path is not None:
            with suppress(RecursionError):
                position = path.of(self._decode_again(data))
            if position is None:
                position = path.of(message.data)  # the callback may have added one
        self._advance(data, position)

    def _report_undecodable(self, error: Exception) -> None:
        if isinstance(error, EmptyMessage):
            return  # a keepalive
        self._counts.undecodable_messages += 1
        self._context.attempts.record_failure(_UNDECODABLE)
        self._warn("a message that cannot be decoded is dropped: %s", error)

    def _advance(self, data: T, position: Json) -> bool:
        """
        Note the checkpoint after *data*, and return whether *data* has a position that can be saved.

        *position* is the value of its `checkpoint_field`, or None.
        """
        return False

    def _advance_batch(self, done: list[tuple[T, M | None]]) -> None:
        """Note the checkpoint after the part of a batch that is *done*. Only its last position matters."""
        assert self._batch is not None
        path = self._position_path
        known = self._batch.last_positions
        for data, message in reversed(done):
            position = None
            if path is not None and message is not None:
                if known:
                    position = known.pop(0)
                else:
                    # The last position could not be saved, and the earlier ones were not read before the call.
                    with suppress(RecursionError):
                        position = path.of(self._decode_again(data))
                if position is None:
                    position = path.of(message.data)  # the callback may have added one
            if self._advance(data, position):
                return
        if path is not None:
            self._check_position_path()

    def _check_position_path(self) -> None:
        """Warn if the `checkpoint_field` seems to be mistyped. Call it after a message that lacks that field."""
        if self._has_checked_path or self.finished < _HEARTBEATS_MAX:
            return
        self._has_checked_path = True
        if self._context.position.saved() is None:
            field = self._context.resource.get("checkpoint_field")
            warn_once(
                self._context,
                f"none of the first {_HEARTBEATS_MAX} messages had the checkpoint_field {field!r}; unless they were "
                "all heartbeats, it is mistyped, and the feed cannot resume",
            )

    def _describe(self, message: M) -> str:
        """Return how to refer to *message* in a log record."""
        return "the message"

    def _reconnecting(self, request: Reconnect) -> Exception:
        """Return the error to raise after the callback asked for a new connection."""
        return request

    def _warn(self, text: str, error: object) -> None:
        """Warn at most once per connection, then log at DEBUG level: the problem often affects every message."""
        level = logging.DEBUG
        if not self._warned and self._counts.failure_log.take_warning(self._context):
            level = logging.WARNING
            self._warned = True
        if self.LOGGER.isEnabledFor(level):
            self.LOGGER.log(level, text, error, extra=event("message.unusable", log_fields(self._context)))
