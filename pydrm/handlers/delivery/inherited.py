"""
`Inheritance`: turns the messages that an earlier holder has handed over into calls of this hold's `RetryBuffer`.

Such a message has the new hold and its fencing token. Its connection is gone, so `reply` fails, and `state` is empty.
"""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Any

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.kind import Kinds
from pydrm.agent.handles.interface.message import MessageConnection, connection_of, new_message
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.message_handover.packing import WaitingMessage, unpack
from pydrm.core.state.records.message_chunks import PackedMessages
from pydrm.errors import HandlerError, Reconnect
from pydrm.handlers.base import BuiltInKind
from pydrm.handlers.delivery.batches import Batch
from pydrm.handlers.delivery.callbacks import Callbacks, Retried
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.invocation import Invocation
from pydrm.handlers.delivery.retry_buffer import InheritedCall, RetryBuffer
from pydrm.handlers.fields.table import has_field
from pydrm.system.clock import Random
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

# The first piece is added before the feed connects, and hundreds of feeds may arrive together.
_PIECE = 25


class PreviousConnection:
    """The `MessageConnection` of an earlier holder. It is closed, so there is nothing to replace."""

    def __init__(self) -> None:
        self.state: dict[str, Any] | None = None

    def reconnect(self, why: str) -> None:
        pass

    def fail(self, error: HandlerError) -> None:
        pass


@attrs.frozen
class Inheritance:
    _kinds: Kinds
    _callbacks: Callbacks
    _counts: Counts
    _random: Random

    def receive(self, context: HoldContext, chunks: Sequence[PackedMessages]) -> None:
        """Give *context* a buffer with the messages in *chunks*. It must not have delivered a message yet."""
        if not context.lease.valid:
            self._lose(context, sum(chunk.count for chunk in chunks), "the hold has ended")
            return
        # A callback may need something that the handler or a hook has yet to open.
        context.inbox.cleans_up()
        pieces = self._calls(context, chunks)
        first = next(filter(None, pieces), None)
        if first is None:
            return
        # A hook waits for the running call, so one that is slow or hangs would keep the feed disconnected.
        if self._has_connect_hook(context):
            context.inbox.pause_until_hook()
        buffer = RetryBuffer(first[0].call, self._random, self._batch_for(first[0].call))
        buffer.inherit(first, pieces)

    def _has_connect_hook(self, context: HoldContext) -> bool:
        resource = context.resource
        # Other kinds ignore the field, or have it for the app's own data.
        is_built_in = isinstance(self._kinds.here(resource.kind, context.node), BuiltInKind)
        return is_built_in and has_field(resource.kind, "on_connect") and bool(resource.get("on_connect"))

    def _calls(self, context: HoldContext, chunks: Sequence[PackedMessages]) -> Iterator[list[InheritedCall]]:
        """Yield the calls a few at a time, because all of them may take a second."""
        connection: MessageConnection = PreviousConnection()
        kind = self._kinds.here(context.resource.kind, context.node)
        rebuild = kind.rebuilder(context, connection) if isinstance(kind, BuiltInKind) else None
        decode = None if rebuild is None else lambda received: rebuild(received).data

        def call_for(waiting: WaitingMessage) -> InheritedCall:
            received = waiting.received
            message = new_message(received, context.hold, connection) if rebuild is None else rebuild(received)
            call = Invocation(
                self._callbacks.get(waiting.callback),
                message,
                context,
                self._counts,
                logger,
                # A Redis channel has no connection of its own.
                let_through=() if connection_of(message) is None else (Reconnect,),
                decode=decode,
                received=received,
            )
            call.leave_to_buffer(self._random)
            return InheritedCall(call, waiting.has_failed)

        for chunk in chunks:
            known = [waiting for waiting in unpack(chunk) if self._callbacks.get(waiting.callback) is not None]
            if len(known) < chunk.count:
                self._lose(context, chunk.count - len(known), "their callback is not registered on this node")
            for piece in batched(known, _PIECE, strict=False):
                calls = []
                for waiting in piece:
                    try:
                        calls.append(call_for(waiting))
                    except ValueError, RecursionError:  # JSON that was just within the recursion limit
                        self._lose(context, 1, "they cannot be decoded")
                yield calls

    def _batch_for(self, call: Invocation) -> Batch[Any, Any] | None:
        """Return the batch for a callback that takes a list. A custom handler's gets lists of one message."""
        if call.decode is None or not isinstance(call.callback, Retried) or call.callback.batch is None:
            return None
        return Batch(call.callback.batch, None)

    def _lose(self, context: HoldContext, count: int, why: str) -> None:
        self._counts.dropped_messages += count
        context.inbox.messages_lost(count)
        text = "messages of the previous holder are lost, because %s; dropped: %d"
        logger.warning(text, why, count, extra=event("callback.abandoned", log_fields(context)))
