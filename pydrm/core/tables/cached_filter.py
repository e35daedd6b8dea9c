"""
`CachedFilter`: filters the keys of a table, caching the results instead of retesting after each command.
"""

from collections.abc import Callable, Collection, Hashable, Iterable


class CachedFilter[K: Hashable]:
    """
    Tracks the keys of one table that satisfy one predicate. For the writer thread only.

    The order of the results depends on when the keys were tested, so sort them if the order matters.
    """

    def __init__(self) -> None:
        self._untested: dict[K, None] = {}
        self._passed: dict[K, None] = {}
        self._basis: object = None

    def record(self, key: K) -> None:
        """Mark *key* for retesting, because it is new or its record has changed."""
        self._untested[key] = None

    def drop(self, key: K) -> None:
        """Forget *key*, which was removed from the table."""
        self._untested.pop(key, None)
        self._passed.pop(key, None)

    def passing(self, keys: Iterable[K], test: Callable[[K], bool], basis: object) -> Collection[K]:
        """
        Return the keys that pass *test*.

        Args:
            keys: All keys of the table. They are read only if *basis* has changed.
            basis: Everything besides the record of a key that *test* depends on.
        """
        if basis != self._basis:
            self._basis = basis
            self._passed.clear()
            self._untested = dict.fromkeys(keys)
        for key in self._untested:
            if test(key):
                self._passed[key] = None
            else:
                self._passed.pop(key, None)
        self._untested.clear()
        return self._passed
