"""
`Window`: limits the bulk data that a node has sent and not yet seen applied. Sans I/O.

Lease renewals share connections and the Raft log with that data, and cannot overtake it there. A fixed limit would be
too large for a narrow link or too small for a distant one, so the size follows the queueing delay, as in TCP Vegas: the
latency of a request, minus the lowest latency in the same burst.
"""

import math

_BYTES_MIN = 128 * 1024
_BYTES_INITIAL = 512 * 1024
# Twice what the leader keeps in flight, because a follower's requests make two round trips.
_BYTES_MAX = 2 * 1024 * 1024
_QUEUEING_MAX_S = 0.2


class Window:
    """
    Attributes:
        used_bytes: The size of the requests in flight. One request may exceed the limit.
    """

    def __init__(self) -> None:
        self.used_bytes = 0
        self._size_bytes = _BYTES_INITIAL
        self._lowest_s = math.inf

    @property
    def has_capacity(self) -> bool:
        return self.used_bytes < self._size_bytes

    def path_changed(self) -> None:
        """Forget the lowest latency, because a new leader may be farther away."""
        self._lowest_s = math.inf

    def release(self, size_bytes: int, latency_s: float, *, others_wait: bool) -> None:
        """Record that a request was applied after *latency_s*, which is infinite if it was lost."""
        self.used_bytes -= size_bytes
        self._lowest_s = min(self._lowest_s, latency_s)
        if latency_s >= self._lowest_s + _QUEUEING_MAX_S:
            self._size_bytes = max(self._size_bytes - size_bytes // 2, _BYTES_MIN)
        elif others_wait:
            self._size_bytes = min(self._size_bytes + size_bytes, _BYTES_MAX)
        if not self.used_bytes and not others_wait:
            self._lowest_s = math.inf
