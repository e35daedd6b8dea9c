"""
`ChannelSubscription`: the channels that one resource listens to, and the messages not yet delivered. Sans I/O.

Several subscriptions share a connection, so a slow callback must not hold up the others. Each subscription has a
bounded queue. When it is full, the oldest message is dropped.
"""

from __future__ import annotations

import asyncio
from collections import deque

import attrs

from pydrm.handlers.redis.errors import ConnectionLost

# "SUBSCRIBE", "PSUBSCRIBE" or "SSUBSCRIBE", and a channel or a pattern.
Topic = tuple[str, bytes]


@attrs.frozen
class PublishedMessage:
    """
    Attributes:
        pattern: The pattern that matched; b"" if the channel itself is subscribed.
    """

    channel: bytes
    pattern: bytes
    data: bytes


class ChannelSubscription:
    """
    Attributes:
        overrun: How many messages were dropped for newer ones.
    """

    def __init__(self, topics: tuple[Topic, ...], queue_max: int) -> None:
        self.topics = topics
        self.overrun = 0
        self._queue: deque[PublishedMessage] = deque(maxlen=queue_max)
        self._any = asyncio.Event()
        self._lost = ""

    def put(self, heard: PublishedMessage) -> None:
        if len(self._queue) == self._queue.maxlen:
            self.overrun += 1
        self._queue.append(heard)
        self._any.set()

    def lose(self, why: str) -> None:
        """Note that the connection is lost. Messages in the queue can still be read."""
        self._lost = self._lost or why
        self._any.set()

    async def next(self) -> PublishedMessage:
        """
        Wait for the oldest message and return it.

        Raises:
            ConnectionLost: The queue is empty and the connection is lost.
        """
        while not self._queue:
            if self._lost:
                raise ConnectionLost(self._lost)
            self._any.clear()
            await self._any.wait()
        return self._queue.popleft()
