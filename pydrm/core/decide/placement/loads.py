"""
`Loads`: finds the least loaded node, again and again, while assignments are placed one after the other.

A node of twice the capacity is to have twice the load. So a node is the least loaded for a weight w if load + w/2,
divided by its capacity, is least. Moving anything between nodes then cannot help, by the same measure: see `gain`.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Mapping

# Relative loads are whole numbers, because fractions are slow and floats may differ between machines.
_SCALE = 10**9


class Loads:
    """
    The loads of some nodes, by name. *loads* is changed as assignments are added.

    Args:
        capacities: Those of all these nodes; None if they are equal.
    """

    def __init__(self, loads: dict[str, int], capacities: Mapping[str, int] | None = None) -> None:
        self._loads = loads
        self._capacities = capacities
        self._heap = [(load, name) for name, load in loads.items()]
        heapq.heapify(self._heap)

    def least(self, previous: str, excluded: Collection[str] = (), weight: int = 1) -> str | None:
        """The least loaded node; of equals *previous*, then the first by name. None if every node is excluded."""
        if excluded or self._capacities is not None:
            barred = set(excluded)
            free = [
                (self._relative(name, load, weight), name != previous, name)
                for name, load in self._loads.items()
                if name not in barred
            ]
            return min(free)[2] if free else None
        while self._loads[self._heap[0][1]] != self._heap[0][0]:
            heapq.heapreplace(self._heap, (self._loads[self._heap[0][1]], self._heap[0][1]))
        load, name = self._heap[0]
        if self._loads.get(previous) == load:
            return previous
        return name

    def add(self, name: str, weight: int) -> None:
        self._loads[name] += weight

    def of(self, name: str) -> int:
        return self._loads[name]

    def _relative(self, name: str, load: int, weight: int) -> int:
        return load if self._capacities is None else (2 * load + weight) * _SCALE // self._capacities[name]


def difference(giver: tuple[int, int], receiver: tuple[int, int]) -> tuple[int, int]:
    """
    How much heavier the load of *giver* is than that of *receiver*, each a (load, capacity), as a fraction.

    To move less than that makes the load more even, and to move half of it makes it as even as can be. The sum of load
    * load / capacity over all nodes then falls. So no resource can go round in circles.
    """
    if giver[1] == receiver[1]:
        return giver[0] - receiver[0], 1
    return 2 * (giver[0] * receiver[1] - receiver[0] * giver[1]), giver[1] + receiver[1]


def distribute(loads: dict[str, int], weight: int, count: int, capacities: Mapping[str, int] | None = None) -> None:
    """
    Add *weight* to the least loaded node, *count* times, as rule 1 of placement would.

    Done one by one, all that a node gets while its relative load is below some level comes before anything that a node
    at or above that level gets. So the level is found by bisection, and only the last few are placed one by one.
    """
    scale = _SCALE if capacities is not None else 1

    def fitting(name: str, level: int) -> int:
        """How many go to a node while its relative load is below *level*."""
        capacity = capacities[name] if capacities is not None else 1
        room = level * capacity - (2 * loads[name] - weight) * scale
        return max(room - 1, 0) // (2 * weight * scale)

    low = 0
    high = min((2 * loads[name] + (2 * count + 1) * weight) * scale for name in loads) + 1
    while high - low > 1:
        middle = (low + high) // 2
        if sum(fitting(name, middle) for name in loads) <= count:
            low = middle
        else:
            high = middle
    rest = count
    for name, fits in [(name, fitting(name, low)) for name in loads]:
        loads[name] += weight * fits
        rest -= fits
    heap = Loads(loads, capacities)
    for _ in range(rest):
        least = heap.least("", weight=weight)
        assert least is not None
        heap.add(least, weight)
