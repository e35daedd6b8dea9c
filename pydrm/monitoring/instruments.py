"""`Histogram` and `Tally`: numbers that a node notes while it works. Each is written by one thread, and read by any."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter

_SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

# More labels than this are one, so that a definition with a host of its own for each resource does no harm.
_LABELS_MAX = 100

OTHERS = "others"


class Histogram:
    """
    How many values, in seconds, are below each of some bounds.

    Attributes:
        bounds: In ascending order. A value equal to a bound counts as below it.
        counts: The values between two bounds, and those above the last one.
        total: The sum of all values.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...] = _SECONDS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def note(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class Tally:
    """How often something has happened, by label. Labels that come after the first hundred are `OTHERS`."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def note(self, label: str) -> None:
        known = label in self._counts or len(self._counts) < _LABELS_MAX
        self._counts[label if known else OTHERS] += 1

    def by_label(self) -> dict[str, int]:
        return dict(self._counts)
