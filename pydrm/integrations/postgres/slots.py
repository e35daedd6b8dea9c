"""
Decides which query may use a connection next.

Behind a migration's lock, writes soon have all connections. And if each transaction needs a second one, none can end.
psycopg's pool serves its callers in order, so a query first takes a slot here.

    Rule 1.  All queries share `max_size` slots, in the order of their arrival. Refreshes and nested queries go first,
             because their callers hold something. Loads of tokens don't, because they could starve everything else.
    Rule 2.  While those are taken, each depth of nesting has a spare slot, so the innermost query can always run.
    Rule 3.  `OAuth` has one spare slot for saves, and one for all its steps. So saves keep up with new refreshes.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict, deque
from itertools import count
from typing import NamedTuple

from pydrm.integrations._priority import Level, Priority

# A group of slots is named after the lowest priority that may use it.
SHARED = Priority()
_SPARES = {
    Level.APP: [Level.APP],
    Level.LOAD: [Level.LOAD],
    Level.LOCK: [Level.LOAD],
    Level.SAVE: [Level.SAVE, Level.LOAD],
}


class _Waiter(NamedTuple):
    number: int
    admitted: asyncio.Future[Priority]


class Slots:
    """The slots of one pool. Use it on one event loop."""

    def __init__(self, shared: int) -> None:
        self._shared = shared
        self._taken: Counter[Priority] = Counter()
        # By priority, and by whether they may use a spare slot.
        self._waiting: defaultdict[tuple[Priority, bool], deque[_Waiter]] = defaultdict(deque)
        self._numbers = count()

    @property
    def needed(self) -> int:
        """The number of connections for all shared slots, and the spare ones that are taken."""
        return self._shared + self._taken.total() - self._taken[SHARED]

    async def take(self, priority: Priority, may_use_spare: bool = True) -> Priority:
        """Wait for a slot, and return its group, which the caller must `release`."""
        admitted: asyncio.Future[Priority] = asyncio.get_running_loop().create_future()
        self._waiting[priority, may_use_spare].append(_Waiter(next(self._numbers), admitted))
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
        while True:
            ready = []
            for (priority, may_use_spare), queue in self._waiting.items():
                while queue and queue[0].admitted.cancelled():
                    queue.popleft()
                if queue and (group := self._free_group(priority, may_use_spare)) is not None:
                    rank = SHARED if priority == Priority(Level.LOAD) else priority
                    ready.append((rank, -queue[0].number, group, queue))
            if not ready:
                return
            _, _, group, queue = max(ready)
            self._taken[group] += 1
            queue.popleft().admitted.set_result(group)

    def _free_group(self, priority: Priority, may_use_spare: bool) -> Priority | None:
        if self._taken[SHARED] < self._shared:
            return SHARED
        spares = (Priority(level, priority.depth) for level in _SPARES[priority.level] if may_use_spare)
        return next((group for group in spares if group != SHARED and not self._taken[group]), None)
