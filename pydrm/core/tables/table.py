"""
`Table`: a dict of frozen records that keeps a digest of its content as it changes.

The digest is the sum, modulo 2**128, of a hash of each record. So it does not depend on the order in which the records
came, and a change costs only the hashes of the old and the new record (Clarke et al., "Incremental Multiset Hash
Functions", ASIACRYPT 2003: AdHash). It finds replicas that differ by mistake, not by malice.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from hashlib import blake2b
from typing import Generic, Protocol, TypeVar

import msgspec

MODULUS = 2**128

_encode = msgspec.msgpack.Encoder().encode

# Copying it takes less than making one, and each change of a record costs two hashes.
_new_hash = blake2b(digest_size=16).copy


class Digestible(Protocol):
    def parts(self) -> tuple[object, ...]:
        """Strings, numbers, bytes, enums of these, None and tuples of them, in a fixed order."""


G = TypeVar("G", bound=Hashable)
K = TypeVar("K", bound=Hashable)
R = TypeVar("R", bound=Digestible)


class Table(dict[K, R]):
    """
    A dict of records, with a digest of them. Write it through `put` and `drop` only.

    Single reads and whole copies (`dict(table)`) are safe from any thread: CPython does each under one hold of the GIL.
    Only the thread that writes may iterate.
    """

    __slots__ = ("digest",)

    def __init__(self) -> None:
        super().__init__()
        self.digest = 0

    def put(self, key: K, record: R) -> R | None:
        """Keep *record* under *key*; returns the one that it replaces."""
        old = self.get(key)
        if old is not None:
            self.digest -= fingerprint(old)
        self[key] = record
        self.digest = (self.digest + fingerprint(record)) % MODULUS
        return old

    def drop(self, key: K) -> R | None:
        """Drop the record under *key*, if there is one; returns it."""
        old = self.pop(key, None)
        if old is not None:
            self.digest = (self.digest - fingerprint(old)) % MODULUS
        return old

    def share(self) -> list[list[R]]:
        """All records as they are now, in lists that do not change any more."""
        return [list(self.values())]


class ShortTable(Table[K, R]):
    """A table of few records that change often. It keeps their hashes, so that each record is hashed once."""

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


def fingerprint(record: Digestible) -> int:
    # msgpack has one shortest form for each of these values, and no two values have the same form.
    hashed = _new_hash()
    hashed.update(_encode(record.parts()))
    return int.from_bytes(hashed.digest(), "big")


class GroupedTable(Generic[G, K, R]):
    """
    A table of records for each group, with one digest of all. Write it through `put`, `drop` and `drop_group` only.

    As with `Table`, single reads and whole copies are safe from any thread.

    Attributes:
        groups: The table of each group; a group without records is left out.
        digest: As that of one table with all records.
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
        """The records of one group, in a list of its own."""
        table = self.groups.get(group)
        return list(table.values()) if table is not None else []

    def values(self) -> list[R]:
        return [record for table in list(self.groups.values()) for record in list(table.values())]

    def share(self) -> list[list[R]]:
        """All records as they are now, in lists that do not change any more."""
        return [list(table.values()) for table in self.groups.values()]

    def put(self, group: G, key: K, record: R) -> R | None:
        """Keep *record*; returns the one that it replaces."""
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
        """Drop the record under *key*, if there is one; returns it."""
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
        """Drop a group with all its records; returns its table."""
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
