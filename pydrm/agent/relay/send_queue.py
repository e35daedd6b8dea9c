"""
Preserves the order of `send` calls for a resource while some of the data is waiting for the next holder.

    Rule 1.  While nothing is queued, requests are sent immediately, without waiting for earlier responses.
    Rule 2.  A rejected request waits until no response is outstanding. Later requests queue behind it.
    Rule 3.  If later data was sent in the meantime, the rejected request fails instead of being retried.
"""

import asyncio
import heapq
import itertools
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager


class SendQueues:
    """A node's send queues, one per resource with pending data. Use it on a single event loop."""

    def __init__(self) -> None:
        self._queues: dict[str, SendQueue] = {}

    @contextmanager
    def queue(self, resource: str) -> Iterator[SendQueue]:
        queue = self._queues.setdefault(resource, SendQueue())
        queue.users += 1
        try:
            yield queue
        finally:
            queue.users -= 1
            if not queue.users:
                del self._queues[resource]


class SendQueue:
    """
    The send queue of one resource. Each call takes a place, and contacts the holder when its turn comes.

    Attributes:
        users: The number of calls using the queue.
    """

    def __init__(self) -> None:
        self.users = 0
        self._places = itertools.count()
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._has_turn = False
        self._outstanding = 0
        self._was_rejected = False
        self._newest_sent = -1

    def place(self) -> int:
        return next(self._places)

    @asynccontextmanager
    async def turn(self, place: int) -> AsyncIterator[None]:
        """Wait until it is the turn of *place*, and keep the turn until the end of the block."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (place, turn))
        self._advance()
        try:
            if not turn.done():
                await turn
            yield
        finally:
            if turn.done() and not turn.cancelled():
                self._has_turn = False
                self._advance()

    @property
    def is_empty(self) -> bool:
        """
        Whether a new request may be sent without taking a turn, provided that nothing is awaited before
        `record_request`.
        """
        return not (self._waiting or self._has_turn or self._was_rejected)

    def record_request(self) -> None:
        """Record that a response is outstanding."""
        self._outstanding += 1

    def record_response(self, place: int, *, sent: bool, waits: bool) -> None:
        """
        Record a response.

        Args:
            sent: Whether the data was sent.
            waits: Whether it was rejected and will be retried.
        """
        self._outstanding -= 1
        self._was_rejected |= waits
        if sent:
            self._newest_sent = max(self._newest_sent, place)
        if not waits:
            self._advance()

    def is_early(self, place: int) -> bool:
        """Return whether an earlier place has been rejected since *place* got its turn, and must go first."""
        while self._waiting and self._waiting[0][1].done():
            heapq.heappop(self._waiting)
        return bool(self._waiting) and self._waiting[0][0] < place

    def is_late(self, place: int) -> bool:
        """Return whether data from a later place than *place* has been sent."""
        return place < self._newest_sent

    def _is_free(self) -> bool:
        return not self._has_turn and not (self._was_rejected and self._outstanding)

    def _advance(self) -> None:
        """Give the turn to the first waiting place."""
        while self._waiting and self._is_free():
            _, turn = heapq.heappop(self._waiting)
            if not turn.done():
                self._has_turn = True
                self._was_rejected = False
                turn.set_result(None)
        if not self._waiting and not self._outstanding:
            self._was_rejected = False
