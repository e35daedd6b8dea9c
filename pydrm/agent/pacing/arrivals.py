"""
Flow control for connections that stay open on another node until this one is ready for them. Sans I/O.

A next holder is ready once no cooldown or pace delays it. That isn't enough. A node that has just started knows of no
limit, and would be ready for hundreds at once. A 503 starts no cooldown. And at a host that rejects every handshake,
each cooldown would end by closing another working connection, only to probe the host with it.

So the node prepares a few connections at a time, in a window that starts small and doubles with each round, as in TCP's
slow start. A connection that a rate limit keeps closed occupies the window too, and moves resume when it opens.

The closed connections may all belong to one customer whose quota is used up. So a window that is full of them admits
one more now and then, with exponential backoff. If that one opens, they no longer count.
"""

from collections import OrderedDict
from math import inf

from pydrm.agent.pacing.opens import WAIT_MAX_S
from pydrm.core.state.records.assignments import AssignmentKey
from pydrm.system.clock import Random

SIZE_MIN = 4
SIZE_FIRST = 8
# If nothing suggests a rate limit, as many as a node opens at once.
SIZE_UNLIMITED = 64
SIZE_MAX = 256

# Each probe that fails leaves one more connection closed.
PROBE_FIRST_S = 2.0
PROBE_MAX_S = 3600.0

Destination = tuple[str, str]  # (third party, group)


class Arrivals:
    """The windows of this node. One exists while it has any resource."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._windows: dict[Destination, _Window] = {}
        self._window_of: dict[AssignmentKey, _Window] = {}
        self._with_queue: dict[_Window, None] = {}

    @property
    def any_wait(self) -> bool:
        return bool(self._with_queue)

    def queue(self, key: AssignmentKey, token: int, destination: Destination, *, expects_limit: bool) -> None:
        """Queue the next holder with *token*, until `admit` returns it."""
        self.forget(key)
        window = self._enter(key, destination, SIZE_FIRST if expects_limit else SIZE_UNLIMITED)
        window.queued[key] = token
        self._with_queue[window] = None

    def admit(self, now: float) -> list[tuple[AssignmentKey, int, str]]:
        """Return the key, token and third party of each handle that may start now."""
        admitted = []
        for window in list(self._with_queue):
            third_party, _ = window.destination
            admitted += [(key, token, third_party) for key, token in window.admit(now, self._random)]
            if not window.queued:
                del self._with_queue[window]
        return admitted

    def ready(self, key: AssignmentKey, now: float) -> None:
        """Record that the handle waits only for the previous holder."""
        if window := self._window_of.get(key):
            window.ready(key, now)

    def rejected(self, key: AssignmentKey, destination: Destination, now: float) -> None:
        """Record that a rate limit keeps a connection closed, however it came to this node. Idempotent."""
        window = self._window_of.get(key) or self._enter(key, destination, SIZE_FIRST)
        window.rejected(key, now)

    def settled(self, key: AssignmentKey, now: float) -> None:
        """Record that a connection has opened, or has failed for another reason than a rate limit."""
        if window := self._window_of.get(key):
            window.settled(key, now)
            self.forget(key)

    def forget(self, key: AssignmentKey) -> None:
        if window := self._window_of.pop(key, None):
            window.forget(key)
            if not window.members:
                del self._windows[window.destination]

    def clear(self) -> None:
        for key in list(self._window_of):
            self.forget(key)

    def _enter(self, key: AssignmentKey, destination: Destination, first_size: int) -> _Window:
        if destination not in self._windows:
            self._windows[destination] = _Window(destination, first_size)
        window = self._window_of[key] = self._windows[destination]
        window.members.add(key)
        return window


class _Window:
    """A resource is queued, then preparing, then connecting, and then closed if it is rejected."""

    def __init__(self, destination: Destination, size: int) -> None:
        self.destination = destination
        self.members: set[AssignmentKey] = set()
        self.queued: OrderedDict[AssignmentKey, int] = OrderedDict()
        self._preparing: set[AssignmentKey] = set()
        self._connecting: dict[AssignmentKey, float] = {}  # since when
        self._closed: set[AssignmentKey] = set()
        self._ignored: set[AssignmentKey] = set()  # closed, although a later one has opened
        self._size = size
        self._probe: AssignmentKey | None = None
        self._probe_after_s = PROBE_FIRST_S
        self._last_result_at = -inf

    def admit(self, now: float, random: Random) -> list[tuple[AssignmentKey, int]]:
        # A handler that hangs, or a previous holder that is slow to close, must not stop the others.
        self._connecting = {key: since for key, since in self._connecting.items() if now - since < WAIT_MAX_S}
        in_flight = len(self._preparing) + len(self._connecting)
        room = self._size - in_flight - len(self._closed)
        admitted = [self.queued.popitem(last=False) for _ in range(min(room, len(self.queued)))]
        is_blocked = bool(self.queued) and not admitted and not in_flight
        if is_blocked and now >= self._last_result_at + self._probe_after_s:
            # Shuffle, because the next ones in the queue often belong to the same customer as the closed ones.
            self.queued = OrderedDict(sorted(self.queued.items(), key=lambda _: random.random()))
            self._probe = next(iter(self.queued))
            self._probe_after_s = min(2 * self._probe_after_s, PROBE_MAX_S)
            admitted = [(self._probe, self.queued.pop(self._probe))]
        self._preparing.update(key for key, _ in admitted)
        return admitted

    def ready(self, key: AssignmentKey, now: float) -> None:
        if key in self._preparing:
            self._preparing.remove(key)
            self._connecting[key] = now

    def rejected(self, key: AssignmentKey, now: float) -> None:
        if key in self._closed or key in self._ignored:
            return
        self._preparing.discard(key)
        self._connecting.pop(key, None)
        self._closed.add(key)
        self._size = max(self._size // 2, SIZE_MIN)
        self._last_result_at = now

    def settled(self, key: AssignmentKey, now: float) -> None:
        self._last_result_at = now
        self._probe_after_s = PROBE_FIRST_S
        if key not in self._connecting:
            return
        if key == self._probe:
            self._ignored |= self._closed
            self._closed.clear()
        # If most of the window waits for a pace, a larger one would be no faster.
        if len(self._preparing) <= self._size // 2:
            self._size = min(self._size + 1, SIZE_MAX)

    def forget(self, key: AssignmentKey) -> None:
        self.queued.pop(key, None)
        self._connecting.pop(key, None)
        for keys in (self.members, self._preparing, self._closed, self._ignored):
            keys.discard(key)
