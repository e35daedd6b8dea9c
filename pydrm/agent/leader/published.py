"""
Expires the ids of published events. Sans I/O.

An id is kept for `PUBLISHED_WINDOW_S` to deduplicate events that are published again within that time. Each node
measures from the moment it applied the event. After a restart, `resume` subtracts the elapsed time.
"""

import math
from collections import deque

from pydrm.core.commands.event_store import ForgetPublished
from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import Change
from pydrm.core.state.event_store_changes import IdRemembered
from pydrm.core.state.state import State

PUBLISHED_WINDOW_S = 24 * 3600.0

_RETRY_S = 0.5
# One entry covers all ids of a minute, which limits the queue to one entry per minute of the window.
_GRANULARITY_S = 60.0


class PublishedWatch:
    """
    Attributes:
        next_at: Always infinity. The window is a day long, so any later tick is precise enough.
    """

    next_at = math.inf

    def __init__(self) -> None:
        self._published: deque[tuple[int, float]] = deque()  # (number of an event, when this node applied it)
        self._proposed_at = float("-inf")

    def record(self, change: Change, now: float) -> None:
        """Process a change applied at *now*. Only `IdRemembered` is relevant."""
        if isinstance(change, IdRemembered):
            self._drop_older(now)
            # The newest id of a minute represents that minute, and its age counts from the minute's end.
            if len(self._published) > 1 and now - self._published[-2][1] < _GRANULARITY_S:
                self._published.pop()
            self._published.append((change.published.number, now))

    def restored(self, state: State, now: float) -> None:
        """Load *state*, restored from a snapshot at *now*. Ids that are new to this node count from *now*."""
        newest = next(reversed(state.event_store.published.values()), None)
        if newest is not None and (not self._published or self._published[-1][0] < newest.number):
            self._published.append((newest.number, now))

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Backdate the ids that the timeline's marks cover."""
        oldest = next(iter(state.event_store.published.values()), None)
        numbers = [number - 1 for number, _ in ages.marks if oldest is not None and number > oldest.number]
        if numbers:
            newer = [entry for entry in self._published if entry[0] > numbers[-1]]
            self._published = deque([*((number, now - ages.age_s(number)) for number in numbers), *newer])

    def due(self, now: float, leads_since: float | None) -> list[ForgetPublished]:
        """Return a command to forget ids older than the window, if this node is the leader."""
        self._drop_older(now)
        if leads_since is None or not self._published or now - self._proposed_at < _RETRY_S:
            return []
        number, at = self._published[0]
        if now - at < PUBLISHED_WINDOW_S:
            return []
        self._proposed_at = now
        return [ForgetPublished(number)]

    def forgot(self, through: int) -> None:
        """Drop the ids up to number *through*, which the cluster has already forgotten."""
        while self._published and self._published[0][0] <= through:
            self._published.popleft()

    def _drop_older(self, now: float) -> None:
        """Keep only the newest expired id, since forgetting it also forgets all earlier ones."""
        while len(self._published) > 1 and now - self._published[1][1] >= PUBLISHED_WINDOW_S:
            self._published.popleft()
