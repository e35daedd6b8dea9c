"""
`PublishedWatch`: when the ids of published events may be forgotten. Sans I/O.

An id is remembered for `PUBLISHED_WINDOW_S`, so that an event which is published again in that time is recognized.
Each node counts from when it applied the event. After a restart `resume` deducts the time that has passed.
"""

from __future__ import annotations

import math
from collections import deque

from pydrm.core.commands.ledger import ForgetPublished
from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import Change
from pydrm.core.state.ledger_changes import IdRemembered
from pydrm.core.state.state import State

PUBLISHED_WINDOW_S = 24 * 3600.0

_AGAIN_S = 0.5
# One entry stands for all ids of a minute, so a day of ids takes no more entries than a day has minutes.
_GRAIN_S = 60.0


class PublishedWatch:
    """
    Attributes:
        next_at: Never: a day's window needs no tick of its own, any later tick will do.
    """

    next_at = math.inf

    def __init__(self) -> None:
        self._published: deque[tuple[int, float]] = deque()  # (number of an event, when this node applied it)
        self._proposed_at = float("-inf")

    def note(self, change: Change, now: float) -> None:
        """Note a change that was applied at *now*; all but `IdRemembered` are ignored."""
        if isinstance(change, IdRemembered):
            self._drop_older(now)
            # The newest id of a minute stands for the whole minute, and counts from when the minute is over.
            if len(self._published) > 1 and now - self._published[-2][1] < _GRAIN_S:
                self._published.pop()
            self._published.append((change.published.number, now))

    def restored(self, state: State, now: float) -> None:
        """Go on with *state*, read from a snapshot at *now*. Ids that are new to this node count from *now*."""
        newest = next(reversed(state.ledger.published.values()), None)
        if newest is not None and (not self._published or self._published[-1][0] < newest.number):
            self._published.append((newest.number, now))

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Date the ids by the marks of the timeline, as far as these go."""
        oldest = next(iter(state.ledger.published.values()), None)
        numbers = [number - 1 for number, _ in ages.marks if oldest is not None and number > oldest.number]
        if numbers:
            newer = [entry for entry in self._published if entry[0] > numbers[-1]]
            self._published = deque([*((number, now - ages.age_s(number)) for number in numbers), *newer])

    def due(self, now: float, leads_since: float | None) -> list[ForgetPublished]:
        """Return the command that forgets ids older than the window; nothing unless this node leads."""
        self._drop_older(now)
        if leads_since is None or not self._published or now - self._proposed_at < _AGAIN_S:
            return []
        number, at = self._published[0]
        if now - at < PUBLISHED_WINDOW_S:
            return []
        self._proposed_at = now
        return [ForgetPublished(number)]

    def forgot(self, through: int) -> None:
        """Drop the ids up to number *through*: the cluster remembers none of them."""
        while self._published and self._published[0][0] <= through:
            self._published.popleft()

    def _drop_older(self, now: float) -> None:
        """Keep only the newest of the ids that are over: forgetting that one forgets all before it."""
        while len(self._published) > 1 and now - self._published[1][1] >= PUBLISHED_WINDOW_S:
            self._published.popleft()
