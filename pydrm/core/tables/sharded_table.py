"""
`ShardedTable`: a `Table` for up to a million records, without the pauses of a single dict.

A dict of a million items takes 40 ms to resize, and as long to copy, so the records are spread over `SHARDS` dicts. The
shard is chosen by a checksum of the resource id; `hash` is unsuitable because it differs between processes, and so
would the iteration order. Sharing is copy-on-write: the table marks every shard as shared, and copies a shard before
the next write to it.

A full garbage collection reads every shard, and would spend much longer on a collectable object, such as a tuple key.
The shards therefore only map plain strings to untracked records, and an assignment's slot is encoded in the shard
number.
"""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterator, ValuesView
from functools import reduce
from operator import iadd

from pydrm.core.tables.table import MODULUS, Digestible, fingerprint

SHARDS = 2048


class ShardedTable[K: Hashable, R: Digestible](ABC):
    """
    A table whose records are spread over many dicts. It is used like a `Table`.

    Single reads and whole copies (`keys`, `values`, `items`) are thread-safe, because CPython performs each of them
    without releasing the GIL. Only one thread may write.
    """

    __slots__ = ("_shards", "_shared", "digest")

    def __init__(self) -> None:
        self.digest = 0
        self._shards: dict[int, dict[str, R]] = {}
        self._shared: set[int] = set()

    # --- key mapping

    @abstractmethod
    def _where(self, key: K) -> tuple[int, str]:
        """Return the shard number for *key* and its name within that shard."""

    @abstractmethod
    def _key(self, name: str, record: R) -> K:
        """Return the key of *record*, which is stored under *name*."""

    # --- reading

    def __getitem__(self, key: K) -> R:
        record = self.get(key)
        if record is None:
            raise KeyError(key)
        return record

    def get(self, key: K) -> R | None:
        number, name = self._where(key)
        shard = self._shards.get(number)
        return shard.get(name) if shard is not None else None

    def __contains__(self, key: K) -> bool:
        return self.get(key) is not None

    def __len__(self) -> int:
        return sum(map(len, list(self._shards.values())))

    def __iter__(self) -> Iterator[K]:
        return iter(self.keys())

    def keys(self) -> list[K]:
        return [key for key, _ in self.items()]

    def values(self) -> list[R]:
        return reduce(iadd, map(dict.values, self._copies()), [])

    def items(self) -> list[tuple[K, R]]:
        rows: list[tuple[str, R]] = reduce(iadd, map(dict.items, self._copies()), [])
        return [(self._key(name, record), record) for name, record in rows]

    def _copies(self) -> Iterator[dict[str, R]]:
        # While a loop runs over a dict, another thread may modify it. Nothing interrupts a copy.
        return map(dict.copy, list(self._shards.values()))

    def share(self) -> list[ValuesView[R]]:
        """Return a copy-on-write snapshot of all records, as one view per shard. For the writer thread only."""
        self._shared = set(self._shards)
        return [shard.values() for shard in self._shards.values()]

    # --- writing

    def put(self, key: K, record: R) -> R | None:
        """Store *record* under *key* and return the record that it replaces, if any."""
        number, name = self._where(key)
        shard = self._to_write(number)
        old = shard.get(name)
        if old is not None:
            self.digest -= fingerprint(old)
        shard[name] = record
        self.digest = (self.digest + fingerprint(record)) % MODULUS
        return old

    def drop(self, key: K) -> R | None:
        """Remove and return the record under *key*, if any."""
        number, name = self._where(key)
        old = self._to_write(number).pop(name, None)
        if old is not None:
            self.digest = (self.digest - fingerprint(old)) % MODULUS
        return old

    def load(self, key: K, record: R) -> bool:
        """
        Store *record* unless *key* exists, and return whether it was stored.

        The digest is not updated, because hashing dominates the cost of `put`. The caller must set it afterwards.
        """
        number, name = self._where(key)
        shard = self._to_write(number)
        if name in shard:
            return False
        shard[name] = record
        return True

    def empty(self) -> Iterator[None]:
        """Drop all records incrementally."""
        while self._shards:
            self._shards.popitem()
            yield
        self.digest = 0

    def _to_write(self, number: int) -> dict[str, R]:
        shard = self._shards.get(number)
        if shard is None:
            shard = self._shards[number] = {}
        elif number in self._shared:
            self._shared.discard(number)
            shard = self._shards[number] = shard.copy()
        return shard
