"""
Measures the disk latency of this node and its followers, and warns before slow disks cause lost leases.

Votes, acknowledgements and new entries wait for syncs. A single slow sync is harmless, so the durations of slow syncs
in close succession are added up.
"""

from collections import deque
from pathlib import Path

from pydrm.core.state.state import State
from pydrm.system.log import event, get_logger
from pydrm.text.doc_pages import see

_log = get_logger(__name__)

# A sync should take less than this fraction of the lease, and less than this time, because election timeouts do not
# grow with the lease.
_LEASE_FRACTION = 1 / 20
_FAST_S = 0.1

_WARNING_INTERVAL_S = 60.0


_KEPT = 5


class SlowDisk:
    """Warns about slow syncs on this node. Sans I/O; all times are in seconds on the same clock."""

    def __init__(self, path: Path | None, state: State) -> None:
        self._path = path
        self._state = state
        self._slow_until = float("-inf")
        self._slow_s = 0.0
        self._warned_at = float("-inf")
        self._problem = ""

    def problem(self, now: float) -> str:
        """Return the last warning while it still applies, or ""."""
        return self._problem if now - self._warned_at <= _WARNING_INTERVAL_S else ""

    def record(self, took_s: float, now: float) -> None:
        """Record a sync that finished at *now*, and warn if necessary."""
        if took_s < self.fast_s:
            return
        if now - took_s - self._slow_until > self._lease_ttl_s:
            self._slow_s = 0.0
        self._slow_until = now
        self._slow_s += took_s
        if self._slow_s >= self._lease_ttl_s / 2:
            self._warn(f"a sync took {took_s:.2f} s", now)

    def look(self, in_progress_s: float, now: float) -> None:
        """Warn if a sync has been running for too long."""
        if in_progress_s >= self._lease_ttl_s / 2:
            self._warn(f"a sync has been running for {in_progress_s:.1f} s", now)

    @property
    def _lease_ttl_s(self) -> float:
        settings = self._state.settings
        return settings.lease_ttl_ms / 1000 if settings is not None else float("inf")

    @property
    def fast_s(self) -> float:
        """The longest acceptable sync, in seconds."""
        return min(self._lease_ttl_s * _LEASE_FRACTION, _FAST_S)

    def _warn(self, what: str, now: float) -> None:
        if now - self._warned_at < _WARNING_INTERVAL_S:
            return
        self._warned_at = now
        self._problem = (
            f"the disk of {self._path} is slow: {what}. With lease_ttl = {self._lease_ttl_s:g} it should take less "
            f"than {self.fast_s:.2g} s: if most voters have such disks, nodes lose their leases"
        )
        _log.warning("%s; %s", self._problem, see("limits"), extra=event("disk.slow"))


class FollowerLatency:
    """
    Measures on the leader how long each follower takes to write entries. Sans I/O.

    A follower acknowledges an entry once it is on disk, so the delay reflects the speed of that disk.

    All times are in seconds on the same clock.
    """

    def __init__(self) -> None:
        self._in_progress: dict[str, tuple[int, float]] = {}
        self._took_s: dict[str, deque[float]] = {}

    def sent(self, peer: str, index: int, now: float) -> None:
        """Record that entries up to *index* were sent to *peer*."""
        self._in_progress.setdefault(peer, (index, now))

    def acknowledged(self, peer: str, index: int, now: float) -> None:
        """Record that *peer* has the entries up to *index* on disk."""
        expected, sent_at = self._in_progress.get(peer, (index + 1, now))
        if index >= expected:
            del self._in_progress[peer]
            self._took_s.setdefault(peer, deque(maxlen=_KEPT)).append(now - sent_at)

    def forget(self, peer: str) -> None:
        """Forget *peer* after a disconnect, since it may be down and unable to lead."""
        self._in_progress.pop(peer, None)
        self._took_s.pop(peer, None)

    def faster_than(self, limit_s: float) -> list[str]:
        """Return the peers whose recent acknowledgements all took less than *limit_s*."""
        return [peer for peer, took_s in self._took_s.items() if len(took_s) == _KEPT and max(took_s) < limit_s]
