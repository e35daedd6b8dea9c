"""
Limits how many handles are in their first attempt to open, for each third party. Sans I/O. See decision 0043.

    Rule 1.  A third party with at least `OWN_QUEUE` handles to open gets its own queue and `Limit`. All others share
             one, because many small hosts are often one provider. Queues take turns.
    Rule 2.  A limit grows while more concurrent attempts take no longer, and shrinks when they queue or fail.
    Rule 3.  An attempt that takes much longer than the others loses its slot, because a handler that never reports
             ready must not block them.
    Rule 4.  Whatever the limits allow, a node starts at most `STARTS_PER_S` attempts per second beyond the minimum, and
             none while its event loop lags.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Iterable
from itertools import islice
from operator import itemgetter
from statistics import median

from pydrm.core.state.records.assignments import AssignmentKey

OWN_QUEUE = 16
STARTS_PER_S = 2000
# The number of idle third parties whose limits are remembered.
IDLE_LIMITS_MAX = 256

# How long an attempt keeps its slot, as a multiple of the recent ones' duration, and within which bounds.
SLOT_TIMEOUT_FACTOR = 1.5
WAIT_MIN_S = 1.0
WAIT_MAX_S = 10.0

# If the third party is saturated, attempts may take this many times as long as usual. Once they queue, they may
# take only this much longer. The last bound is well below a websocket's default `open_timeout`.
_GAIN = 3.0
_QUEUEING_S = 2.0
_TARGET_MAX_S = 6.0
# Attempts that take at most this much longer than usual were not queued.
JITTER = 1.15
# How much the usual duration may rise with each sample. It may include time in the queue behind other nodes' attempts.
_RISE = 1.01
# A limit grows only while fewer than this fraction of the attempts fail.
_FAILING_MAX = 0.25
# The number of attempts in a moving average.
_SAMPLES = 16


class Limit:
    """
    How many attempts one third party gets at once.

    By Little's law, a server that completes `load` attempts in `took_s` needs `target_s` for `load * target_s / took_s`
    of them, even if it is already saturated. So the limit can grow to that size in one step without risking timeouts.

    Attributes:
        usual_s: The duration of attempts that started while few others were in flight; 0 if unknown.
    """

    def __init__(self, least: int) -> None:
        self.usual_s = 0.0
        self._min = least
        self._size = 0.0
        self._unloaded_s: deque[float] = deque(maxlen=_SAMPLES)
        self._count = 0
        self._was_saturated = False
        self._took_s = self._load = self._failing = 0.0

    @property
    def patience_s(self) -> float:
        """How long an attempt keeps its slot."""
        return min(max(SLOT_TIMEOUT_FACTOR * self._took_s, WAIT_MIN_S), WAIT_MAX_S)

    def has_capacity(self, slots: OrderedDict[int, float], now: float) -> bool:
        """Return whether an attempt may start beside *slots*, which has the start times of those in flight."""
        if len(slots) + 1 <= max(self._size, self._min):
            return True
        # Even a slow server gets `least` per second, as long as they don't queue.
        return len(slots) < self._min * self.usual_s and not _are_recent(reversed(slots.values()), self._min, now)

    def succeeded(self, took_s: float, load: int) -> None:
        """Record a successful attempt that started as one of *load*."""
        took_s = max(took_s, 0.001)
        if load <= _SAMPLES or not self._unloaded_s:
            self._unloaded_s.append(took_s)
            usual_s = median(self._unloaded_s)
            self.usual_s = min(usual_s, _RISE * self.usual_s) if len(self._unloaded_s) == _SAMPLES else usual_s
        self._count = min(self._count + 1, _SAMPLES)
        self._took_s += (took_s - self._took_s) / self._count
        self._load += (load - self._load) / self._count
        self._failing -= self._failing / _SAMPLES
        target_s = min(_GAIN * self.usual_s, _TARGET_MAX_S)
        if self._took_s > JITTER * self.usual_s:
            target_s = min(target_s, self.usual_s + _QUEUEING_S)
        size = min(self._load * target_s / self._took_s, STARTS_PER_S * self.usual_s)
        self._was_saturated |= self._took_s > self.usual_s + _QUEUEING_S / 2
        if self._took_s > target_s:
            self._size = min(self._size, size)
        elif self._failing < _FAILING_MAX:
            # A low load says nothing about the server's capacity, so it doesn't shrink the limit.
            self._size = max(self._size, size)

    def failed(self) -> None:
        """Record an attempt that failed or lost its slot."""
        self._failing += (1 - self._failing) / _SAMPLES
        if self._failing >= _FAILING_MAX:
            self._size -= self._size / _SAMPLES

    def rest(self) -> None:
        """Record that no attempt is left. A saturated server's limit depends on the other nodes, so it isn't kept."""
        if self._was_saturated:
            self._size, self._was_saturated = 0.0, False


class _Queue:
    """The waiting handles and the slots of one third party, by token."""

    def __init__(self, least: int) -> None:
        self.limit = Limit(least)
        # Not dicts: finding the first key means passing all keys deleted before, which takes seconds for 100,000.
        self.waiting: OrderedDict[int, AssignmentKey] = OrderedDict()
        self.slots: OrderedDict[int, float] = OrderedDict()  # when each attempt started


class Opens:
    """
    Args:
        least: The smallest limit.
    """

    def __init__(self, least: int) -> None:
        self._min = least
        self._shared = _Queue(least)
        self._own: OrderedDict[str, _Queue] = OrderedDict()
        # The queues with waiting handles or slots in use, in the order of their turns.
        self._active: OrderedDict[_Queue, None] = OrderedDict()
        self._queue_of: dict[int, _Queue] = {}
        # The third party of each handle that waits in the shared queue or came from it, in both directions.
        self._third_party_of: dict[int, str] = {}
        self._few: dict[str, dict[int, None]] = {}
        # When each attempt started and as one of how many, also after it has lost its slot.
        self._started: dict[int, tuple[float, int]] = {}
        self._waiting = self._slots = 0
        self._room = 0.0
        self._updated_at = -math.inf

    @property
    def any_wait(self) -> bool:
        return self._waiting > 0

    @property
    def in_flight(self) -> int:
        """The number of slots in use."""
        return self._slots

    def usual_s(self) -> tuple[float, float]:
        """Return how long the fastest and the slowest third party usually take to open; 0 if unknown."""
        known = [queue.limit.usual_s for queue in (self._shared, *self._own.values()) if queue.limit.usual_s]
        return min(known, default=0.0), max(known, default=0.0)

    def queue(self, key: AssignmentKey, token: int, third_party: str) -> None:
        """Queue the handle with *token*."""
        self.unqueue(token)
        if third_party in self._own:
            self._own.move_to_end(third_party)
            self._append(self._own[third_party], key, token)
            return
        self._append(self._shared, key, token)
        self._third_party_of[token] = third_party
        few = self._few.setdefault(third_party, {})
        few[token] = None
        if len(few) >= OWN_QUEUE:
            self._forget_oldest()
            self._own[third_party] = _Queue(self._min)
            for one in [one for one in few if one in self._shared.waiting]:
                self.queue(self._shared.waiting[one], one, third_party)

    def unqueue(self, token: int) -> None:
        """Take the handle with *token* out of its queue, if it is waiting."""
        queue = self._queue_of.get(token)
        if queue is not None and token in queue.waiting:
            del queue.waiting[token]
            self._waiting -= 1
            self._forget(token)

    def unqueue_all(self) -> None:
        for queue in self._active:
            for token in list(queue.waiting):
                self.unqueue(token)

    def update(self, now: float, *, lags: bool) -> None:
        """Free the slots of attempts that take too long. *lags* indicates that the event loop is overloaded."""
        # The room of 50 ms is enough for the caller's polling interval, and keeps bursts small.
        self._room = 0.0 if lags else min(self._room + (now - self._updated_at) * STARTS_PER_S, STARTS_PER_S / 20)
        self._updated_at = now
        for queue in list(self._active):
            while queue.slots and now - next(iter(queue.slots.values())) > queue.limit.patience_s:
                queue.slots.popitem(last=False)
                self._slots -= 1
                queue.limit.failed()
            self._retire_if_idle(queue)

    def next(self, now: float) -> tuple[AssignmentKey, int] | None:
        """Take the next handle that may open out of its queue. Call `started` if it is opened, else `gone`."""
        starts = map(itemgetter(0), reversed(self._started.values()))
        if not self._waiting or (self._room < 1 and _are_recent(starts, self._min, now)):
            return None
        queue = next((one for one in self._active if one.waiting and one.limit.has_capacity(one.slots, now)), None)
        if queue is None:
            return None
        self._active.move_to_end(queue)
        self._room = max(self._room - 1, 0.0)
        token, key = queue.waiting.popitem(last=False)
        self._waiting -= 1
        return key, token

    def started(self, token: int, now: float) -> None:
        """Give the handle with *token* a slot for its first attempt."""
        self.free_slot(token)
        queue = self._queue_of.setdefault(token, self._shared)
        queue.slots[token] = now
        self._slots += 1
        self._active[queue] = None
        self._started[token] = (now, len(queue.slots))

    def free_slot(self, token: int) -> bool:
        """Free the slot of a handle that waits for something else, and return whether it had one."""
        self._started.pop(token, None)
        queue = self._queue_of.get(token)
        had_slot = queue is not None and queue.slots.pop(token, None) is not None
        self._slots -= had_slot
        return had_slot

    def settled(self, token: int, now: float, *, is_open: bool) -> bool:
        """Record the outcome of a handle's first attempt, and return whether that freed a slot. Idempotent."""
        if token in self._started:
            began, load = self._started[token]
            if is_open:
                self._queue_of[token].limit.succeeded(now - began, load)
            else:
                self._queue_of[token].limit.failed()
        return self.gone(token)

    def gone(self, token: int) -> bool:
        """Forget the handle with *token*, and return whether it had a slot."""
        self.unqueue(token)
        had_slot = self.free_slot(token)
        if (queue := self._queue_of.get(token)) is not None:
            self._forget(token)
            self._retire_if_idle(queue)
        return had_slot

    def _append(self, queue: _Queue, key: AssignmentKey, token: int) -> None:
        queue.waiting[token] = key
        self._waiting += 1
        self._queue_of[token] = queue
        self._active[queue] = None

    def _forget(self, token: int) -> None:
        del self._queue_of[token]
        if (third_party := self._third_party_of.pop(token, None)) is not None:
            del self._few[third_party][token]
            if not self._few[third_party]:
                del self._few[third_party]

    def _retire_if_idle(self, queue: _Queue) -> None:
        if not queue.slots and not queue.waiting:
            self._active.pop(queue, None)
            queue.limit.rest()

    def _forget_oldest(self) -> None:
        if len(self._own) - len(self._active) >= IDLE_LIMITS_MAX:
            del self._own[next(name for name, queue in self._own.items() if queue not in self._active)]


def _are_recent(starts: Iterable[float], count: int, now: float) -> bool:
    """Return whether at least *count* of *starts*, newest first, are within the last second."""
    return now - next(islice(starts, count - 1, None), -math.inf) <= 1.0
