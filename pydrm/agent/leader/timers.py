"""The leader's timer queue, and the recovery of running timers after a restart. Sans I/O."""

import heapq
import math
from collections.abc import Hashable
from itertools import count

from pydrm.core.decide.timeline import Ages
from pydrm.core.state.state import State

_ENTRIES_IDLE_MAX = 64


class TimerQueue[K: Hashable]:
    """
    A queue for a large number of timers.

    The leader polls it on every tick, so the cost depends on the timers that expire or change, not on the total.
    """

    def __init__(self) -> None:
        self._entries: dict[K, tuple[float, int]] = {}
        # Replaced and dropped entries stay in the heap until they expire or outnumber the valid ones.
        self._heap: list[tuple[float, int, K]] = []
        self._numbers = count()

    def __contains__(self, key: K) -> bool:
        return key in self._entries

    @property
    def next_at(self) -> float:
        """A lower bound on the time at which the next key is due."""
        return self._heap[0][0] if self._heap else math.inf

    def at(self, key: K) -> float:
        """Return when *key* is due."""
        return self._entries[key][0]

    def put(self, key: K, at: float) -> None:
        """Set the time at which *key* is due, replacing any previous time."""
        entry = (at, next(self._numbers))
        self._entries[key] = entry
        if len(self._heap) > 2 * len(self._entries) + _ENTRIES_IDLE_MAX:
            self._heap = [(*entry, key) for key, entry in self._entries.items()]
            heapq.heapify(self._heap)
        else:
            heapq.heappush(self._heap, (*entry, key))

    def advance(self, key: K, at: float) -> None:
        """Make *key* due at *at*, if it is in the table and due later."""
        if key in self._entries and at < self.at(key):
            self.put(key, at)

    def drop(self, key: K) -> None:
        self._entries.pop(key, None)

    def due(self, now: float, most: int, retry_s: float) -> list[K]:
        """
        Return up to *most* keys that are due, earliest first. Each is due again after *retry_s*, until it is dropped.
        """
        due: list[K] = []
        while self._heap and self._heap[0][0] <= now and len(due) < most:
            at, number, key = heapq.heappop(self._heap)
            if self._entries.get(key) == (at, number):
                due.append(key)
        for key in due:
            self.put(key, now + retry_s)
        return due


class TimerRecovery:
    """
    Detects when a node can determine how long the timers in the state have already been running.

    A node runs each timer on its monotonic clock, from the moment it applied the change. After a restart or a snapshot
    that start is too late, so the node shortens its timers once, by the ages from `core.decide.timeline`. It first
    waits for every live node to renew its lease, because until then the clock readings in the state may be stale.
    """

    def __init__(self) -> None:
        self._is_done = False
        # (incarnation, count) of each lease when the wait began.
        self._renewals: set[tuple[int, int]] | None = None

    def restored(self) -> None:
        """Reset, because the state was replaced by a snapshot."""
        self._is_done, self._renewals = False, None

    def due(self, state: State) -> Ages | None:
        """Return the ages once, when they are reliable. Call it only after this process has joined."""
        if self._is_done or not state.marks:
            return None
        renewals = {(node.incarnation, node.count) for node in state.nodes.values() if node.is_alive}
        if self._renewals is None:
            self._renewals = renewals
        if not renewals.isdisjoint(self._renewals):
            return None
        ages = Ages(state)
        self._is_done = bool(ages.marks)
        return ages if self._is_done else None
