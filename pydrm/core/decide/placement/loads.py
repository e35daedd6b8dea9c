"""
Tracks the least loaded node while assignments are placed one after another.

A node with twice the capacity should have twice the load. So the least loaded node for weight w minimizes (load + w/2)
/ capacity. By the same measure, no later move can improve on that choice: see `difference`.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Mapping

# Relative loads are integers, because fractions are slow and floats may differ between machines.
_SCALE = 10**9


class Loads:
    """
    The loads of some nodes, by name. *loads* is updated in place as assignments are added.

    Args:
        capacities: The capacity of each node, or None if they are equal.
    """

    def __init__(self, loads: dict[str, int], capacities: Mapping[str, int] | None = None) -> None:
        self._loads = loads
        self._capacities = capacities
        self._heap = [(load, name) for name, load in loads.items()]
        heapq.heapify(self._heap)

    def least(self, previous: str, excluded: Collection[str] = (), weight: int = 1) -> str | None:
        """Return the least loaded node, or None if all are excluded. Ties go to *previous*, then by name."""
        if excluded or self._capacities is not None:
            blocked = set(excluded)
            free = [
                (self._relative(name, load, weight), name != previous, name)
                for name, load in self._loads.items()
                if name not in blocked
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

    def _relative(self, name: str, load: int, weight: int) -> int:
        return load if self._capacities is None else (2 * load + weight) * _SCALE // self._capacities[name]


def difference(donor: tuple[int, int], receiver: tuple[int, int]) -> tuple[int, int]:
    """
    Return by how much the load of *donor* exceeds that of *receiver*, as a fraction. Each is a (load, capacity).

    Moving less than that improves the balance, and moving half of it is optimal. Such a move reduces the sum of load *
    load / capacity over all nodes, so resources cannot move in cycles.
    """
    if donor[1] == receiver[1]:
        return donor[0] - receiver[0], 1
    return 2 * (donor[0] * receiver[1] - receiver[0] * donor[1]), donor[1] + receiver[1]


def distribute(loads: dict[str, int], weight: int, count: int, capacities: Mapping[str, int] | None = None) -> None:
    """
    Add *weight* to the least loaded node, *count* times, as rule 1 of placement would.

    Placing them one by one would fill every node up to some relative load before any node exceeds it. So that level is
    found by bisection, and only the remainder is placed one by one.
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
