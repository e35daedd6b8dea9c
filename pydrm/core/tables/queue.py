"""
`Queue`: items in the order of their numbers, such as tokens, tickets or revisions.

It is a dict that is cut into pieces by ranges of numbers. One dict of a million would take 40 ms at the moment at which
it grows. And once its oldest items were dropped, each search for the oldest would pass their empty places.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic, TypeVar

T = TypeVar("T")

_RANGE_BITS = 14


class Queue(Generic[T]):
    """
    Items in the order of their numbers.

    It is made for numbers that grow, as tokens and tickets do. A number that does not costs a sort at the next read.

    Use it on the thread that writes it, even to read, because reading may sort. Other threads may call only `copy`.
    """

    __slots__ = ("_count", "_ranges", "_ranges_unsorted", "_unsorted")

    def __init__(self) -> None:
        self._count = 0
        self._ranges: dict[int, dict[int, T]] = {}
        self._ranges_unsorted = False
        self._unsorted: set[int] = set()  # Ranges whose numbers did not grow.

    def put(self, number: int, item: T) -> None:
        """Put *item* at *number*, in place of the item that is there, if any."""
        place = number >> _RANGE_BITS
        numbers = self._ranges.get(place)
        if numbers is None:
            self._ranges_unsorted |= bool(self._ranges) and next(reversed(self._ranges)) > place
            numbers = self._ranges[place] = {}
        if number not in numbers:
            self._count += 1
            if place not in self._unsorted and numbers and next(reversed(numbers)) > number:
                self._unsorted.add(place)
        numbers[number] = item

    def drop(self, number: int) -> None:
        """Drop the item at *number*. Raises KeyError if there is none."""
        place = number >> _RANGE_BITS
        numbers = self._ranges[place]
        del numbers[number]
        self._count -= 1
        if not numbers:
            del self._ranges[place]
            self._unsorted.discard(place)

    def get(self, number: int) -> T | None:
        numbers = self._ranges.get(number >> _RANGE_BITS)
        return numbers.get(number) if numbers is not None else None

    def copy(self) -> list[T]:
        """
        All items, lowest number first, in a list of its own. Call it on any thread.

        Each range is copied at one moment, and other threads wait only while one range is copied.
        """
        ranges = sorted(self._ranges.items())
        return [item for _, numbers in ranges for _, item in sorted(numbers.items())]

    def oldest_first(self) -> Iterator[T]:
        """The items, lowest number first. Do not write to the queue meanwhile; the same holds for `newest_first`."""
        self._sort_ranges()
        for place in self._ranges:
            yield from self._sorted(place).values()

    def newest_first(self) -> Iterator[T]:
        self._sort_ranges()
        for place in reversed(self._ranges):
            yield from reversed(self._sorted(place).values())

    def newest_items(self) -> Iterator[tuple[int, T]]:
        """(number, item), highest number first."""
        self._sort_ranges()
        for place in reversed(self._ranges):
            yield from reversed(self._sorted(place).items())

    def items(self) -> Iterator[tuple[int, T]]:
        """(number, item), lowest number first."""
        self._sort_ranges()
        for place in self._ranges:
            yield from self._sorted(place).items()

    def sort(self) -> Iterator[None]:
        """Sort the ranges that are out of order, in steps, so that the next reader need not sort all at once."""
        self._sort_ranges()
        for place in sorted(self._unsorted):
            self._sorted(place)
            yield

    def empty(self) -> Iterator[None]:
        """Drop all items, in steps."""
        while self._ranges:
            _, numbers = self._ranges.popitem()
            self._count -= len(numbers)
            numbers.clear()
            yield
        self._unsorted.clear()

    def __len__(self) -> int:
        return self._count

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Queue) and dict(self.items()) == dict(other.items())

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"Queue({dict(self.items())})"

    def _sort_ranges(self) -> None:
        if self._ranges_unsorted:
            self._ranges_unsorted = False
            self._ranges = dict(sorted(self._ranges.items()))

    def _sorted(self, place: int) -> dict[int, T]:
        if place in self._unsorted:
            self._unsorted.discard(place)
            numbers = self._ranges[place]
            self._ranges[place] = {number: numbers[number] for number in sorted(numbers)}
        return self._ranges[place]
