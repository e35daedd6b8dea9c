"""
`Queue`: items ordered by number, such as tokens, tickets or revisions.

It is a dict partitioned by number range. A single dict of a million items would take 40 ms to resize, and after its
oldest items were removed, every search for the oldest item would scan their empty slots.
"""

from collections.abc import Iterator

_RANGE_BITS = 14


class Queue[T]:
    """
    A collection of items ordered by number.

    Optimized for increasing numbers, such as tokens and tickets. An out-of-order number causes a sort on the next read.
    Since reads may sort, other threads than the writer may only call `copy`.
    """

    __slots__ = ("_count", "_ranges", "_ranges_unsorted", "_unsorted")

    def __init__(self) -> None:
        self._count = 0
        self._ranges: dict[int, dict[int, T]] = {}
        self._ranges_unsorted = False
        self._unsorted: set[int] = set()  # Ranges with out-of-order numbers.

    def put(self, number: int, item: T) -> None:
        """Store *item* at *number*, replacing any existing item."""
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
        Return all items as a new list, lowest number first. Thread-safe.

        Each range is copied atomically, so other threads are only blocked for one range at a time.
        """
        ranges = sorted(self._ranges.copy().items())
        return [item for _, numbers in ranges for _, item in sorted(numbers.copy().items())]

    def oldest_first(self) -> Iterator[T]:
        """Yield the items, lowest number first. As with `newest_first`, don't modify the queue while iterating."""
        self._sort_ranges()
        for place in self._ranges:
            yield from self._sorted(place).values()

    def newest_first(self) -> Iterator[T]:
        self._sort_ranges()
        for place in reversed(self._ranges):
            yield from reversed(self._sorted(place).values())

    def newest_items(self) -> Iterator[tuple[int, T]]:
        """Yield (number, item) pairs, highest number first."""
        self._sort_ranges()
        for place in reversed(self._ranges):
            yield from reversed(self._sorted(place).items())

    def items(self) -> Iterator[tuple[int, T]]:
        """Yield (number, item) pairs, lowest number first."""
        self._sort_ranges()
        for place in self._ranges:
            yield from self._sorted(place).items()

    def sort(self) -> Iterator[None]:
        """Sort out-of-order ranges incrementally, so that the next reader doesn't have to sort them all at once."""
        self._sort_ranges()
        for place in sorted(self._unsorted):
            self._sorted(place)
            yield

    def empty(self) -> Iterator[None]:
        """Drop all items incrementally."""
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
