"""
`Table` and its variants: dicts of frozen records that maintain a digest of their contents.

The digest is the sum of the record hashes modulo 2**128. It is therefore independent of insertion order, and an update
only hashes the old and the new record (Clarke et al., "Incremental Multiset Hash Functions", ASIACRYPT 2003: AdHash).
It detects accidental divergence between replicas, not tampering.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterator, Sequence
from hashlib import blake2b
from typing import Protocol

import msgspec

MODULUS = 2**128

_encode = msgspec.msgpack.Encoder().encode

# Copying a hash object is faster than creating one, and each update needs two.
_new_hash = blake2b(digest_size=16).copy


class Digestible(Protocol):
    def parts(self) -> tuple[object, ...]:
        """Return the values to hash, in a fixed order: strings, numbers, bytes, enums, None and tuples of these."""


class Table[K: Hashable, R: Digestible](dict[K, R]):
    """
    A dict of records with a digest. Modify it only through `put` and `drop`.

    Single reads and whole copies (`dict(table)`) are thread-safe, because CPython performs each of them without
    releasing the GIL. Only the writer thread may iterate.
    """

    __slots__ = ("digest",)

    def __init__(self) -> None:
        super().__init__()
        self.digest = 0

    def put(self, key: K, record: R) -> R | None:
        """Store *record* under *key* and return the record that it replaces, if any."""
        old = self.get(key)
        if old is not None:
            self.digest -= fingerprint(old)
        self[key] = record
        self.digest = (self.digest + fingerprint(record)) % MODULUS
        return old

    def drop(self, key: K) -> R | None:
        """Remove and return the record under *key*, if any."""
        old = self.pop(key, None)
        if old is not None:
            self.digest = (self.digest - fingerprint(old)) % MODULUS
        return old

    def share(self) -> list[list[R]]:
        """Return a snapshot of all records, as a list of lists."""
        return [list(self.values())]


class ShortTable[K: Hashable, R: Digestible](Table[K, R]):
    """A small table of frequently changing records. It caches their hashes, so each record is hashed once."""

    __slots__ = ("_fingerprints",)

    def __init__(self) -> None:
        super().__init__()
        self._fingerprints: dict[K, int] = {}

    def put(self, key: K, record: R) -> R | None:
        old = self.get(key)
        new = fingerprint(record)
        self.digest = (self.digest - self._fingerprints.get(key, 0) + new) % MODULUS
        self._fingerprints[key] = new
        self[key] = record
        return old

    def drop(self, key: K) -> R | None:
        old = self.pop(key, None)
        if old is not None:
            self.digest = (self.digest - self._fingerprints.pop(key)) % MODULUS
        return old


class AscendingTable[R: Digestible](Table[int, R]):
    """A table in which each new key is higher than all former ones, so that it can be read in pages."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        super().__init__()
        self._keys: Sequence[int] = ()

    def after(self, key: int) -> Iterator[R]:
        """
        Yield the records whose keys are above *key*, in order. Thread-safe.

        A dict can't seek, so this searches a copy of the keys. The next page uses the same copy, which can only lack
        keys at its end. A new one is made there, or at the first key that has been dropped.
        """
        for known in _keys_after(self._keys, key):
            if (record := self.get(known)) is None:
                break
            key = known
            yield record

        keys = self._keys = list(self)
        for current in _keys_after(keys, key):
            if (record := self.get(current)) is not None:
                yield record


def _keys_after(keys: Sequence[int], key: int) -> Iterator[int]:
    return map(keys.__getitem__, range(bisect_right(keys, key), len(keys)))


def fingerprint(record: Digestible) -> int:
    # msgpack encodes each of these values canonically, and distinct values have distinct encodings.
    hashed = _new_hash()
    hashed.update(_encode(record.parts()))
    return int.from_bytes(hashed.digest(), "big")


class GroupedTable[G: Hashable, K: Hashable, R: Digestible]:
    """
    One table per group, with a combined digest. Modify it only through `put`, `drop` and `drop_group`.

    A group, such as the deliveries of one subscription, is dropped in one step regardless of its size. As with `Table`,
    single reads and whole copies are thread-safe.

    Attributes:
        groups: The table of each group; empty groups are omitted.
        digest: Equal to the digest of a single table with all the records.
    """

    __slots__ = ("_count", "_new_table", "digest", "groups")

    def __init__(self, new_table: Callable[[], Table[K, R]]) -> None:
        self.groups: dict[G, Table[K, R]] = {}
        self.digest = 0
        self._count = 0
        self._new_table = new_table

    def __len__(self) -> int:
        return self._count

    def get(self, group: G, key: K) -> R | None:
        table = self.groups.get(group)
        return table.get(key) if table is not None else None

    def of(self, group: G) -> list[R]:
        """Return the records of one group as a new list."""
        table = self.groups.get(group)
        return list(table.values()) if table is not None else []

    def values(self) -> list[R]:
        return [record for table in list(self.groups.values()) for record in list(table.values())]

    def share(self) -> list[list[R]]:
        """Return a snapshot of all records, as one list per group."""
        return [list(table.values()) for table in self.groups.values()]

    def put(self, group: G, key: K, record: R) -> R | None:
        """Store *record* and return the record that it replaces, if any."""
        table = self.groups.get(group)
        if table is None:
            table = self.groups[group] = self._new_table()
        before = table.digest
        old = table.put(key, record)
        self.digest = (self.digest + table.digest - before) % MODULUS
        if old is None:
            self._count += 1
        return old

    def drop(self, group: G, key: K) -> R | None:
        """Remove and return the record under *key*, if any."""
        table = self.groups.get(group)
        if table is None:
            return None
        before = table.digest
        old = table.drop(key)
        self.digest = (self.digest + table.digest - before) % MODULUS
        if old is not None:
            self._count -= 1
        if not table:
            del self.groups[group]
        return old

    def drop_group(self, group: G) -> Table[K, R] | None:
        """Remove a group and return its table."""
        table = self.groups.pop(group, None)
        if table is not None:
            self.digest = (self.digest - table.digest) % MODULUS
            self._count -= len(table)
        return table

    def empty(self) -> Iterator[None]:
        """Free the records group by group. The table must not be used afterwards."""
        while self.groups:
            self.groups.popitem()
            yield
