"""
`TimerRecovery`: tells when a node can work out how long the timers in the state have already run. Sans I/O.

A node counts each timer on its monotonic clock, from when it applied the change. After a restart or a snapshot that is
too late. So it shortens its timers once, by the ages in `core.decide.timeline`. It waits until each living node has
renewed its lease, because the clock readings in the state may be outdated before.
"""

from __future__ import annotations

from pydrm.core.decide.timeline import Ages
from pydrm.core.state.state import State


class TimerRecovery:
    def __init__(self) -> None:
        self._is_done = False
        # (incarnation, count) of each lease when the wait began.
        self._renewals: set[tuple[int, int]] | None = None

    def restored(self) -> None:
        """Note that the state was replaced by a snapshot."""
        self._is_done, self._renewals = False, None

    def due(self, state: State) -> Ages | None:
        """Return the ages once, when they are reliable. Call it only after this process has joined."""
        if self._is_done or not state.marks:
            return None
        renewals = {(node.incarnation, node.count) for node in state.nodes.values() if node.lives}
        if self._renewals is None:
            self._renewals = renewals
        if not renewals.isdisjoint(self._renewals):
            return None
        ages = Ages(state)
        self._is_done = bool(ages.marks)
        return ages if self._is_done else None
