"""
Decides which query may use a connection next.

Behind a migration's lock, writes soon have all connections. And if each transaction needs a second one, none can end.
psycopg's pool serves its callers in order, so a query first takes a slot here.

    Rule 1.  All queries share `max_size` slots, and the one with the highest priority gets the next.
    Rule 2.  While those are taken, each depth of nesting has a spare slot, so the innermost query can always run.
    Rule 3.  `OAuth` has one spare slot for saves, and one for all its steps. So saves keep up with new refreshes.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict, deque

from pydrm.integrations._priority import Level, Priority

# A group of slots is named after the lowest priority that may use it.
SHARED = Priority()
_SPARES = {
    Level.APP: [Level.APP],
    Level.LOAD: [Level.LOAD],
    Level.LOCK: [Level.LOAD],
    Level.SAVE: [Level.SAVE, Level.LOAD],
}


class Slots:
    """The slots of one pool. Use it on one event loop."""

    def __init__(self, shared: int) -> None:
        self._shared = shared
        self._taken: Counter[Priority] = Counter()
        self._waiting: defaultdict[tuple[Priority, bool], deque[asyncio.Future[Priority]]] = defaultdict(deque)

    @property
    def needed(self) -> int:
        """The number of connections for all shared slots, and the spare ones that are taken."""
        return self._shared + self._taken.total() - self._taken[SHARED]

    async def take(self, priority: Priority, may_use_spare: bool = True) -> Priority:
        """Wait for a slot, and return its group, which the caller must `release`."""
        admitted: asyncio.Future[Priority] = asyncio.get_running_loop().create_future()
        self._waiting[priority, may_use_spare].append(admitted)
        self._admit()
        try:
            return await admitted
        except asyncio.CancelledError:
            if not admitted.cancelled():
                self.release(admitted.result())
            raise

    def release(self, group: Priority) -> None:
        self._taken[group] -= 1
        self._admit()

    def _admit(self) -> None:
        for key, queue in sorted(self._waiting.items(), reverse=True):
            while queue:
                if not queue[0].cancelled():
                    if (group := self._free_group(*key)) is None:
                        break
                    self._taken[group] += 1
                    queue[0].set_result(group)
                queue.popleft()

    def _free_group(self, priority: Priority, may_use_spare: bool) -> Priority | None:
        if self._taken[SHARED] < self._shared:
            return SHARED
        spares = (Priority(level, priority.depth) for level in _SPARES[priority.level] if may_use_spare)
        return next((group for group in spares if group != SHARED and not self._taken[group]), None)
