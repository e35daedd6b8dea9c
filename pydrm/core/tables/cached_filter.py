"""
`CachedFilter`: finds the keys of a table that pass a test, and tests each of them once and not after each command.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)


class CachedFilter(Generic[K]):
    """
    Follows the keys of one table, and has one test. For the thread that writes the state.

    The order of the keys that it finds depends on when they were tested. So sort them wherever the order matters.
    """

    def __init__(self) -> None:
        self._untested: dict[K, None] = {}
        self._passed: dict[K, None] = {}
        self._basis: object = None

    def note(self, key: K) -> None:
        """Have *key* tested again: it is new, or its record has changed."""
        self._untested[key] = None

    def drop(self, key: K) -> None:
        """Forget *key*, which has left the table."""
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
