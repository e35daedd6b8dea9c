"""`AntiAffinity`: how many resources with the same `apart` each node has, and which of them are crowded together."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from pydrm.core.tables.cached_filter import CachedFilter


class AntiAffinity:
    """
    Belongs to the index, and follows from the assignments. For the thread that writes the state.

    Attributes:
        counts: For each name in `apart`, how many resources stay on each node; zeros are left out.
    """

    def __init__(self) -> None:
        self.counts: dict[str, dict[str, int]] = {}
        self._crowded: CachedFilter[str] = CachedFilter()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AntiAffinity) and self.counts == other.counts

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return repr(self.counts)

    def count(self, name: str, node: str, difference: int) -> None:
        nodes = self.counts.setdefault(name, {})
        total = nodes.get(node, 0) + difference
        if total:
            nodes[node] = total
        else:
            del nodes[node]
        if nodes:
            self._crowded.note(name)
        else:
            del self.counts[name]
            self._crowded.drop(name)

    def crowded(self, places: Mapping[str, str]) -> list[str]:
        """
        The names of `apart` of which one place has at least two more resources than another, sorted.

        Args:
            places: The place of each node that may be given resources.
        """

        def is_crowded(name: str) -> bool:
            counts = self.by_place(name, places).values()
            return bool(counts) and max(counts) - min(counts) > 1

        return sorted(self._crowded.passing(self.counts, is_crowded, dict(places)))

    def by_place(self, name: str, places: Mapping[str, str]) -> Counter[str]:
        """How many each place has, also those that have none. Call it on any thread."""
        counts = Counter(dict.fromkeys(places.values(), 0))
        for node, count in dict(self.counts.get(name, {})).items():
            if node in places:
                counts[places[node]] += count
        return counts
