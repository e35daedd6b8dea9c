"""
`ShardedTable`: a `Table` for up to a million records, without the pauses of one dict.

A dict of a million takes 40 ms at the moment at which it grows, and as long to be copied. So the records lie in
`SHARDS` dicts. A checksum of the resource's id says in which; its hash would not do, because it differs between
processes, and with it the order of everything listed. To share all records, the table only notes that every dict is
shared, and copies a dict before it next writes to it.

Python's collector looks at each record of a dict that may hold a collectable object, such as a key that is a tuple. So
these dicts hold only untracked records under plain strings, and the slot of an assignment is a part of its dict's
number.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterator, ValuesView
from functools import reduce
from operator import iadd
from typing import Generic, TypeVar

from pydrm.core.tables.table import MODULUS, Digestible, fingerprint

SHARDS = 2048

K = TypeVar("K", bound=Hashable)
R = TypeVar("R", bound=Digestible)


class ShardedTable(ABC, Generic[K, R]):
    """
    A table whose records lie in many dicts. Read and write it like a `Table`.

    Single reads and whole copies (`keys`, `values`, `items`) are safe from any thread: CPython does each of them under
    one hold of the GIL. Only one thread may write.
    """

    __slots__ = ("_shards", "_shared", "digest")

    def __init__(self) -> None:
        self.digest = 0
        self._shards: dict[int, dict[str, R]] = {}
        self._shared: set[int] = set()

    # --- how a key is kept

    @abstractmethod
    def _where(self, key: K) -> tuple[int, str]:
        """The number of the dict that *key* belongs to, and the name under which it lies there."""

    @abstractmethod
    def _key(self, name: str, record: R) -> K:
        """The key of *record*, which lies under *name*."""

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
        return sum(map(len, self._shards.values()))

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
        # Iterating over a dict makes objects. That may run the collector, and then another thread, which may write to
        # the dict. Copying it does not.
        return map(dict.copy, list(self._shards.values()))

    def share(self) -> list[ValuesView[R]]:
        """All records as they are now, in pieces that do not change any more. For the thread that writes."""
        self._shared = set(self._shards)
        return [shard.values() for shard in self._shards.values()]

    # --- writing

    def put(self, key: K, record: R) -> R | None:
        """Keep *record* under *key*; returns the one that it replaces."""
        number, name = self._where(key)
        shard = self._to_write(number)
        old = shard.get(name)
        if old is not None:
            self.digest -= fingerprint(old)
        shard[name] = record
        self.digest = (self.digest + fingerprint(record)) % MODULUS
        return old

    def drop(self, key: K) -> R | None:
        """Drop the record under *key*, if there is one; returns it."""
        number, name = self._where(key)
        old = self._to_write(number).pop(name, None)
        if old is not None:
            self.digest = (self.digest - fingerprint(old)) % MODULUS
        return old

    def load(self, key: K, record: R) -> bool:
        """
        Keep *record* if there is none under *key* yet; returns whether that was so.

        The digest stays as it is, because hashing is most of what `put` costs. The caller sets it in the end.
        """
        number, name = self._where(key)
        shard = self._to_write(number)
        if name in shard:
            return False
        shard[name] = record
        return True

    def empty(self) -> Iterator[None]:
        """Drop all records, in steps."""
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
