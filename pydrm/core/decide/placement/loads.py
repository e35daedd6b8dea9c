"""
Tracks the least loaded node while assignments are placed one after another, and how evenly each kind is spread.

A node with twice the capacity should have twice the load. So the least loaded node for weight w minimizes (load + w/2)
/ capacity. By the same measure, no later move can improve on that choice: see `difference`.
"""

import heapq
from collections.abc import Collection, Mapping

# Relative loads are integers, because fractions are slow and floats may differ between machines.
_SCALE = 10**9

KindCounts = dict[str, dict[str, int]]  # by kind, then by node


class Loads:
    """
    The loads of some nodes, by name. *loads* is updated in place as assignments are added.

    Args:
        capacities: The capacity of each node, or None if they are equal.
        kinds: For each kind, the number of resources on each node; None to ignore kinds. It is updated in place too.
    """

    def __init__(
        self, loads: dict[str, int], capacities: Mapping[str, int] | None = None, kinds: KindCounts | None = None
    ) -> None:
        self._loads = loads
        self._capacities = capacities
        self._kinds = kinds
        # For each kind, a heap of (load, count, name). Both numbers only grow, so entries are refreshed at the top.
        self._heaps: dict[str, list[tuple[int, int, str]]] = {}

    def least(self, previous: str, excluded: Collection[str] = (), weight: int = 1, kind: str = "") -> str | None:
        """
        Return the least loaded node, or None if all are excluded.

        Ties go to *previous*, then to the node with the fewest resources of *kind*, then by name.
        """
        counts: Mapping[str, int] = {}
        if self._kinds is not None and len(self._kinds) > 1 and kind in self._kinds:
            counts = self._kinds[kind]
        else:
            kind = ""  # the loads already spread a cluster's only kind
        if excluded or self._capacities is not None:
            blocked = set(excluded)
            free = [
                (self._relative(name, load, weight), name != previous, counts.get(name, 0), name)
                for name, load in self._loads.items()
                if name not in blocked
            ]
            return min(free)[-1] if free else None
        heap = self._heaps.get(kind)
        if heap is None:
            heap = self._heaps[kind] = sorted([(load, counts.get(name, 0), name) for name, load in self._loads.items()])
        load, _, name = heap[0]
        while self._loads[name] != load:
            heapq.heapreplace(heap, (self._loads[name], counts.get(name, 0), name))
            load, _, name = heap[0]
        if self._loads.get(previous) == load:
            return previous
        return name

    def add(self, name: str, weight: int, kind: str = "") -> None:
        self._loads[name] += weight
        if self._kinds is not None:
            counts = self._kinds.setdefault(kind, {})
            counts[name] = counts.get(name, 0) + 1

    def _relative(self, name: str, load: int, weight: int) -> int:
        return load if self._capacities is None else (2 * load + weight) * _SCALE // self._capacities[name]


class KindShares:
    """
    Each node's share of each kind, while the moves of a rebalance are chosen one after another.

    Shares are compared instead of counts, so that thirty websockets are spread even beside thousands of polls.

    Args:
        kinds: The resources that are settled. It is updated in place. If it is empty, all kinds rank equally.
        moving: The number of resources of each kind that have left a node, and have no next one yet.
    """

    def __init__(self, kinds: KindCounts, moving: Mapping[str, int]) -> None:
        self._kinds = kinds
        self._totals = {kind: sum(counts.values()) + moving.get(kind, 0) for kind, counts in kinds.items()}

    def gain(self, kind: str, donor: str, receiver: str) -> int:
        """Return how much moving one resource improves the spread of *kind*. It is meaningful only in comparisons."""
        counts = self._kinds.get(kind)
        if counts is None:
            return 0
        # With a difference of one, a move only swaps the counts. So a kind's only resource isn't the first to move.
        surplus = counts.get(donor, 0) - counts.get(receiver, 0) - 1
        return surplus * _SCALE // self._totals[kind]

    def move(self, kind: str, donor: str, receiver: str) -> None:
        counts = self._kinds.get(kind)
        if counts is not None:
            counts[donor] -= 1
            counts[receiver] = counts.get(receiver, 0) + 1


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
