"""
`Space`: the memory that a node's feeds share for the messages that wait while a callback fails. Pure.

When it is full, the feed with the most bytes loses its oldest messages. So a busy feed never costs a quiet one any.
"""

import gc
import sys
from collections.abc import Collection
from heapq import heapify, heappop, heapreplace
from itertools import islice
from typing import Protocol

# A node has this much, and more for each further feed that fails, whose connection would otherwise buffer as much.
SPACE_BYTES = 64 * 2**20
FEED_BYTES = 2**20
SPACE_BYTES_MAX = 256 * 2**20

# The memory of a buffered message, besides its data. For a websocket, tracemalloc shows 790, which malloc rounds up.
_OVERHEAD_BYTES = 850
# Of a longer container, only so many items are measured.
_SAMPLE = 16


class Occupant(Protocol):
    """Implemented by `RetryBuffer`. One that `is_strict` waits for room instead of overflowing."""

    bytes: int
    is_strict: bool

    def overflow(self) -> bool:
        """Drop one message. Return False if there is none to drop."""


class Space:
    """
    Attributes:
        stalled: How many feeds are retrying a message in place.
    """

    def __init__(self) -> None:
        self.bytes = 0
        self.stalled = 0
        self._occupants: dict[Occupant, None] = {}
        self._most_occupants = 1

    @property
    def size(self) -> int:
        return min(SPACE_BYTES + FEED_BYTES * (self._most_occupants - 1), SPACE_BYTES_MAX)

    @property
    def read_ahead_bytes(self) -> int:
        """How much each of the `stalled` feeds may read ahead, if its server keeps the rest."""
        return SPACE_BYTES // 2 // max(self.stalled, 1)

    def enter(self, occupant: Occupant) -> None:
        self._occupants[occupant] = None
        self._most_occupants = max(self._most_occupants, len(self._occupants))

    def leave(self, occupant: Occupant) -> None:
        self._occupants.pop(occupant, None)
        # It must not shrink while the feeds that have recovered last are still catching up.
        if self.bytes <= SPACE_BYTES:
            self._most_occupants = max(len(self._occupants), 1)

    def trim(self) -> None:
        """Make room if it is full, for more than one message, because finding the largest feeds takes time."""
        if self.bytes <= self.size:
            return
        largest = [(-one.bytes, index, one) for index, one in enumerate(self._occupants) if not one.is_strict]
        heapify(largest)
        while largest and self.bytes > 0.99 * self.size:
            _, index, occupant = largest[0]
            if occupant.overflow():
                heapreplace(largest, (-occupant.bytes, index, occupant))
            else:
                heappop(largest)


def cost_of(data: object) -> int:
    """Estimate the memory of a message with *data*, which may be any object of an SDK."""
    return _OVERHEAD_BYTES + _size_of(data, depth=4)


def _size_of(data: object, depth: int) -> int:
    size = sys.getsizeof(data, 0)
    if isinstance(data, (str, bytes, bytearray)) or not depth:
        return size
    parts: Collection[object]
    if isinstance(data, dict):
        parts = data.values()
    elif isinstance(data, (list, tuple)):
        parts = data
    else:
        # An attribute may be the SDK's client, which is there anyway.
        parts = [part for part in gc.get_referents(data) if not isinstance(part, type)]
        depth = min(depth, 2)
    sample = [_size_of(part, depth - 1) for part in islice(parts, _SAMPLE)]
    return size + sum(sample) * len(parts) // max(len(sample), 1)
