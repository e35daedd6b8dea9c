"""
The timeline: when each number of the state's counter was given out, so that long timers survive restarts.

A quarantine, a holdback, a budget hour, an event id and a webhook retry each have such a number. `State.marks` holds
pairs (number, wall time in milliseconds): all lower numbers were given out by that time. An age that is derived from
them may be too low, and is never too high while the clocks of most nodes are right.

    Rule 1.  A renewal adds a mark if numbers were given out since the last one. It has the upper median of the nodes'
             clocks, and an age is read with the lower median. So one wrong clock cannot end a timer early.
    Rule 2.  After an outage the state has outdated clock readings. So a mark is added only by a node whose own clock
             agrees with the median.
    Rule 3.  If the median jumps forward while the nodes run, all marks move with it. If it jumps back, the marks that
             lie in the future are dropped.
    Rule 4.  Marks are thinned out as they get older, to a few hundred. That makes an age up to 5 % too low.

Leases never depend on this. It came with protocol 3.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping

from pydrm.core.commands.nodes import Renew
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.changes import Change, Marks, TimeMarked
from pydrm.core.state.state import State

_PRECISION = 20


class Ages:
    """How long ago numbers were given out, by the latest clock readings in *state*."""

    def __init__(self, state: State) -> None:
        clocks = _of_majority(state, state.clocks)
        self.marks = state.marks if clocks else ()
        self._now_ms = clocks[(len(clocks) - 1) // 2] if clocks else 0
        self._numbers = [number for number, _ in self.marks]

    def age_s(self, number: int) -> float:
        """Return a lower bound of the seconds since *number* was given out; 0 if that is unknown."""
        at = bisect_right(self._numbers, number)
        return max(self._now_ms - self.marks[at][1], 0) / 1000 if number and at < len(self.marks) else 0.0


def after_renewal(state: State, renewal: Renew) -> tuple[Change, ...]:
    """The change of the marks, if any, when *renewal* reports the time. *state* is as it was before."""
    clocks = _of_majority(state, {**state.clocks, renewal.node: renewal.wall_ms})
    if not clocks or not in_force(state.settings, 3):
        return ()
    marks, median_ms = state.marks, clocks[len(clocks) // 2]
    step_ms = median_ms - state.wall_ms
    if renewal.node in state.clocks and step_ms > 2 * renewal.ttl_ms:
        marks = tuple([(number, at_ms + step_ms) for number, at_ms in marks])
    if abs(median_ms - renewal.wall_ms) <= renewal.ttl_ms:
        now_ms = max(median_ms, renewal.wall_ms)
        if marks and marks[-1][1] > now_ms + renewal.ttl_ms:
            marks = tuple([mark for mark in marks if mark[1] <= now_ms])
        if not marks or marks[-1][0] < state.next_number:
            marks = _with_mark(marks, state.next_number, max(now_ms, marks[-1][1]) if marks else now_ms)
    return (TimeMarked(marks),) if marks is not state.marks else ()


def _of_majority(state: State, clocks: Mapping[str, int]) -> list[int]:
    """The readings in *clocks*, sorted; none if they are fewer than a quorum, so that one clock cannot decide."""
    enough = state.settings is not None and 2 * len(clocks) > len(state.settings.voters)
    return sorted(clocks.values()) if enough else []


def _with_mark(marks: Marks, number: int, now_ms: int) -> Marks:
    """Add a mark, and drop each whose neighbours are close together for their age (rule 4)."""
    kept: list[tuple[int, int]] = []
    for mark in (*marks, (number, now_ms)):
        if len(kept) > 1 and (mark[1] - kept[-2][1]) * _PRECISION <= now_ms - mark[1]:
            kept.pop()
        kept.append(mark)
    return tuple(kept)
