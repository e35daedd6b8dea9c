"""
`SendQueues`: keeps data for one resource in the order of the calls while some of it waits for the next holder.

    Rule 1.  Data goes to the holder at once while nothing waits; its answer is not awaited before the next data goes.
    Rule 2.  Data that a holder refused waits until no answer is outstanding. Later data waits behind it.
    Rule 3.  If later data was sent meanwhile, it is too late: the refusal stands.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager


class SendQueues:
    """The lines of a node, one for each resource for which there is data. Use it on one event loop."""

    def __init__(self) -> None:
        self._lines: dict[str, SendQueue] = {}

    @contextmanager
    def line(self, resource: str) -> Iterator[SendQueue]:
        line = self._lines.setdefault(resource, SendQueue())
        line.users += 1
        try:
            yield line
        finally:
            line.users -= 1
            if not line.users:
                del self._lines[resource]


class SendQueue:
    """
    The data for one resource. A call takes a place, and asks the holder in its turn.

    Attributes:
        users: How many calls use the line.
    """

    def __init__(self) -> None:
        self.users = 0
        self._places = itertools.count()
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._has_turn = False
        self._unanswered = 0
        self._was_refused = False
        self._newest_sent = -1

    def place(self) -> int:
        return next(self._places)

    @asynccontextmanager
    async def turn(self, place: int) -> AsyncIterator[None]:
        """Wait until it is the turn of *place*, and have it until the end of the block."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (place, turn))
        self._go_on()
        try:
            if not turn.done():
                await turn
            yield
        finally:
            if turn.done() and not turn.cancelled():
                self._has_turn = False
                self._go_on()

    def asked(self) -> None:
        """Note that an answer is outstanding."""
        self._unanswered += 1

    def answered(self, place: int, *, sent: bool, waits: bool) -> None:
        """
        Note an answer.

        Args:
            sent: Whether the data was sent.
            waits: Whether it was refused, and waits for another turn.
        """
        self._unanswered -= 1
        self._was_refused |= waits
        if sent:
            self._newest_sent = max(self._newest_sent, place)
        if not waits:
            self._go_on()

    def is_late(self, place: int) -> bool:
        """Whether later data than that of *place* was sent."""
        return place < self._newest_sent

    def _is_free(self) -> bool:
        return not self._has_turn and not (self._was_refused and self._unanswered)

    def _go_on(self) -> None:
        """Give the turn to the first place that waits."""
        while self._waiting and self._is_free():
            _, turn = heapq.heappop(self._waiting)
            if not turn.done():
                self._has_turn = True
                self._was_refused = False
                turn.set_result(None)
        if not self._waiting and not self._unanswered:
            self._was_refused = False
