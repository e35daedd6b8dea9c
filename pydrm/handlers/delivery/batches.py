"""
`Batch`: the messages that were taken from a connection for a callback with `batch=`, and how many each call gets.

A batch is whatever is already waiting. It needs no timer, because a fast feed's messages pile up during each call.

After an error, the next call gets the first half, and each success doubles the size again. That gets past a batch that
is too large for the database's timeout, and it finds the one message that the callback rejects. See decision 0049.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import attrs

from pydrm.agent.handles.interface.message import Message
from pydrm.core.state.records.resource import Json
from pydrm.handlers.delivery.decoding import PositionFinder


@attrs.frozen
class BatchCallback:
    """A *function* that takes a list of up to *size_max* messages."""

    function: Callable[[list[Any]], Awaitable[Any]]
    size_max: int

    def call_with_one(self, message: Any) -> Awaitable[Any]:
        """Deliver the message of a kind that forms no batches."""
        return self.function([message])


class Batch[T, M: Message]:
    """
    One instance serves a connection. Fill `data` and `decode` it; then `call` and `remove_called` until it is empty.

    Attributes:
        data: What was received and is not finished, oldest first.
        messages: The message for each item of `data`. None stands for a keepalive, or data that cannot be decoded.
        last_positions: The positions in the latest call's messages before it began, newest first. They end with the
            first that isn't None, because that one becomes the checkpoint.
    """

    __slots__ = ("_callback", "_called", "_position_path", "_size", "data", "last_positions", "messages")

    def __init__(self, callback: BatchCallback, position_path: PositionFinder | None) -> None:
        self.data: list[T] = []
        self.messages: list[M | None] = []
        self.last_positions: list[Json] = []
        self._callback = callback
        self._position_path = position_path
        self._size = callback.size_max
        # How many items of `messages` the latest call covered, including each None between its messages.
        self._called = 0

    @property
    def room(self) -> int:
        """How many more items `data` may take."""
        return self._size - len(self.data)

    @property
    def size(self) -> int:
        """The most messages that the next call gets."""
        return self._size

    def empty_copy(self) -> Batch[T, M]:
        """Return a batch for the `RetryBuffer`, which goes on with the current size."""
        copy = Batch[T, M](self._callback, None)
        copy._size = self._size
        return copy

    def remove_buffered(self) -> list[tuple[T, M | None]]:
        """Remove and return all items. The `RetryBuffer` halves them further, so the next ones get the full size."""
        self._size = self._callback.size_max
        return self.remove(len(self.data))

    def replace(self, items: list[tuple[T, M]]) -> None:
        """Make *items* its content, as if they were those of the latest call."""
        self.data = [data for data, _ in items]
        self.messages = [message for _, message in items]
        self._called = len(items)

    def pending(self) -> list[tuple[T, M]]:
        """Return all its messages, each with what it was decoded from."""
        return [(data, message) for data, message in zip(self.data, self.messages, strict=True) if message is not None]

    def decode(self, message_of: Callable[[T], M | None]) -> int:
        """Fill `messages`, and return how many of them are for the callback."""
        for data in self.data:
            try:
                self.messages.append(message_of(data))
            except ValueError, RecursionError:
                # It is reported when it is removed. If it is dropped before that, it would otherwise count twice.
                self.messages.append(None)
        return sum(message is not None for message in self.messages)

    async def call(self) -> None:
        """Call the callback once with the oldest messages. It gets a list of its own, which it may change or keep."""
        messages: list[M] = []
        for position, message in enumerate(self.messages, 1):
            if message is not None:
                messages.append(message)
                self._called = position
                if len(messages) == self._size:
                    break
        if self._position_path is not None:
            self.last_positions = _last_positions(self._position_path, messages)
        await self._callback.function(messages)
        self._size = min(2 * self._size, self._callback.size_max)

    def halve(self) -> bool:
        """Give the next call the first half of the one that has failed. Return False if that had only one message."""
        failed = len(self.called())
        self._size = max(failed // 2, 1)
        return failed > 1

    def called(self) -> list[tuple[T, M]]:
        """Return the messages of the latest call, each with what it was decoded from."""
        items = zip(self.data, self.messages[: self._called], strict=False)
        return [(data, message) for data, message in items if message is not None]

    def remove_called(self) -> list[tuple[T, M | None]]:
        """Remove and return what the latest call has handled or skipped."""
        return self.remove(self._called)

    def remove(self, count: int) -> list[tuple[T, M | None]]:
        """Remove and return the *count* oldest items."""
        removed = list(zip(self.data[:count], self.messages[:count], strict=True))
        del self.data[:count]
        del self.messages[:count]
        return removed


def _last_positions[M: Message](path: PositionFinder, messages: list[M]) -> list[Json]:
    positions = []
    for message in reversed(messages):
        position = path.of(message.data)
        positions.append(position)
        if position is not None:
            break
    return positions
