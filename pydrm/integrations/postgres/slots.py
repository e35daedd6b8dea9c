"""
Decides which query may use a connection next.

Behind a migration's lock, writes soon have all connections. And if each transaction needs a second one, none can end.
psycopg's pool serves its callers in order, so a query first takes a slot here.

    Rule 1.  All queries share `max_size` slots, and the one with the highest priority gets the next.
    Rule 2.  While those are taken, each depth of nesting has a spare slot, so the innermost query can always run.
    Rule 3.  `OAuth` has two spare slots, and only a save takes the second. So no grant waits for other refreshes.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict, deque

from pydrm.integrations._priority import Level, Priority

# Whether a group of slots is for `OAuth`, and for which depth.
Group = tuple[bool, int]
SHARED: Group = (False, 0)


class Slots:
    """The slots of one pool. Use it on one event loop."""

    def __init__(self, shared: int) -> None:
        self._shared = shared
        self._taken: Counter[Group] = Counter()
        self._waiting: defaultdict[Priority, deque[asyncio.Future[Group]]] = defaultdict(deque)

    @property
    def needed(self) -> int:
        """The number of connections for all shared slots, and the spare ones that are taken."""
        return self._shared + self._taken.total() - self._taken[SHARED]

    async def take(self, priority: Priority) -> Group:
        """Wait for a slot, and return its group, which the caller must `release`."""
        admitted: asyncio.Future[Group] = asyncio.get_running_loop().create_future()
        self._waiting[priority].append(admitted)
        self._admit()
        try:
            return await admitted
        except asyncio.CancelledError:
            if not admitted.cancelled():
                self.release(admitted.result())
            raise

    def release(self, group: Group) -> None:
        self._taken[group] -= 1
        self._admit()

    def _admit(self) -> None:
        for priority, queue in sorted(self._waiting.items(), reverse=True):
            while queue:
                if not queue[0].cancelled():
                    if (group := self._free_group(priority)) is None:
                        break
                    self._taken[group] += 1
                    queue[0].set_result(group)
                queue.popleft()

    def _free_group(self, priority: Priority) -> Group | None:
        if self._taken[SHARED] < self._shared:
            return SHARED
        own = (priority.level > Level.APP, priority.depth)
        return own if own != SHARED and self._taken[own] < (2 if priority.level == Level.SAVE else 1) else None
