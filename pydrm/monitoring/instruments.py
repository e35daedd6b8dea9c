"""Histograms and labelled counters. Each has a single writer thread and may be read from any thread."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Container

_SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

# Labels beyond this limit are merged into one, to bound cardinality when each resource has its own host.
_LABELS_MAX = 100

OTHERS = "others"


class Histogram:
    """
    A histogram of durations in seconds.

    Attributes:
        bounds: The inclusive upper bounds of the buckets, in ascending order.
        counts: The number of values in each bucket (not cumulative), followed by the number above the last bound.
        total: The sum of all values.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...] = _SECONDS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def record(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class Tally:
    """
    A counter with one label. It keeps 100 labels, and counts further ones as `OTHERS`.

    Args:
        in_use: The labels that still exist. A new label replaces one that doesn't, but only if there is no room,
            because a resource that is quarantined or moving comes back.
    """

    def __init__(self, in_use: Container[str] | None = None) -> None:
        self._in_use = in_use
        self._counts: Counter[str] = Counter()

    def record(self, label: str) -> None:
        fits = label in self._counts or len(self._counts) < _LABELS_MAX or self._evict()
        self._counts[label if fits else OTHERS] += 1

    def by_label(self) -> dict[str, int]:
        return dict(self._counts)

    def _evict(self) -> bool:
        if self._in_use is None:
            return False
        for label in self._counts:
            if label != OTHERS and label not in self._in_use:
                del self._counts[label]
                return True
        return False
