"""
`GroupedTable`: a table for each group of records, such as the deliveries of one subscription.

A group goes in one step, however many records it has.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import Generic, TypeVar

from pydrm.core.tables.table import MODULUS, Digestible, Table

G = TypeVar("G", bound=Hashable)
K = TypeVar("K", bound=Hashable)
R = TypeVar("R", bound=Digestible)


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
