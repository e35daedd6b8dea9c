"""
`Ranking`: the subscriptions by the size of their backlog, so that a full event store finds the largest without a scan.

Sizes within about 20% share a rank, so a large backlog rarely changes its place. The order depends only on the sizes
and the ids, never on the order of updates, so a replica that restored a snapshot makes the same choice.
"""

from collections.abc import Iterator
from zlib import crc32

# Each rank is split by a hash of the id, so that only a few hundred ids are sorted even if 100,000 are tied.
_SHARDS = 256


def rank_of(size: int) -> int:
    """Round *size* down to its three most significant bits."""
    shift = size.bit_length() - 3
    return size >> shift << shift if shift > 0 else size


class Ranking:
    """
    Attributes:
        sizes: The size of each backlog; empty ones are omitted. Single reads and whole copies are thread-safe.
    """

    def __init__(self) -> None:
        self.sizes: dict[str, int] = {}
        self._ranks: dict[int, dict[int, dict[str, None]]] = {}

    def add(self, resource: str, amount: int) -> None:
        """Change the size of a backlog by *amount*, which may be negative."""
        old = self.sizes.get(resource, 0)
        new = old + amount
        if new:
            self.sizes[resource] = new
        elif old:
            del self.sizes[resource]
        before, after = rank_of(old), rank_of(new)
        if before == after:
            return
        shard = crc32(resource.encode()) % _SHARDS
        if after:
            self._ranks.setdefault(after, {}).setdefault(shard, {})[resource] = None
        if before:
            shards = self._ranks[before]
            del shards[shard][resource]
            if not shards[shard]:
                del shards[shard]
                if not shards:
                    del self._ranks[before]

    def drop(self, resource: str) -> None:
        self.add(resource, -self.sizes.get(resource, 0))

    def largest(self) -> Iterator[tuple[int, str]]:
        """Yield (rank, resource), highest rank first."""
        for rank, shards in sorted(self._ranks.items(), reverse=True):
            for shard in sorted(shards):
                for resource in sorted(shards[shard]):
                    yield rank, resource
