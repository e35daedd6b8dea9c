"""
`BudgetWatch`: ends holdbacks, and the hours in which sessions are counted. Sans I/O.

As with leases, each node counts from when it applied the beginning itself, and each command names the holdback or the
hour that it ends.

After a restart `resume` deducts the time that has passed, from protocol 3 on. The leader also replaces a long holdback
from time to time by what is left of it. That works under any protocol, and keeps the duration in the state current.
"""

from __future__ import annotations

from math import ceil

from pydrm.agent.leader.timers import Timetable
from pydrm.core.commands.budgets import EndHoldback, EndHour, HoldBack
from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import BudgetChanged, BudgetDropped, Change
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State

HOUR_S = 3600.0

# How long a holdback runs until it is replaced by what is left of it, if that is long.
REPLACED_AFTER_S = 600.0
LONG_S = 1200.0

_AGAIN_S = 0.1
_ENDS_AT_ONCE_MAX = 100


class BudgetWatch:
    def __init__(self) -> None:
        self._ends: Timetable[EndHoldback | EndHour] = Timetable()
        self._of: dict[str, dict[EndHoldback | EndHour, None]] = {}
        self._replacements: Timetable[EndHoldback] = Timetable()

    def note(self, change: Change, now: float) -> None:
        """Note a change that was applied at *now*; only changes of budgets matter."""
        match change:
            case BudgetChanged(budget=budget):
                self._note_budget(budget, now)
            case BudgetDropped(group=group):
                self._put(group, {}, now)

    def restored(self, state: State, now: float) -> None:
        """Go on with *state*, read from a snapshot at *now*. Holdbacks and hours that were known keep their ends."""
        for group in [group for group in self._of if group not in state.budgets]:
            self._put(group, {}, now)
        for budget in state.budgets.values():
            self._note_budget(budget, now)

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Shorten each holdback and each hour to what is left of it."""
        for group, budget in state.budgets.items():
            for holdback in budget.holdbacks:
                rest_s = holdback.duration_ms / 1000 - ages.age_s(holdback.number)
                self._ends.advance(EndHoldback(group, holdback.number), now + rest_s)
            self._ends.advance(EndHour(group, budget.hour), now + HOUR_S - ages.age_s(budget.hour))

    def due(self, now: float, leads_since: float | None) -> list[EndHoldback | EndHour]:
        """Return the commands for the holdbacks and hours that are over; none unless this node leads."""
        return self._ends.due(now, _ENDS_AT_ONCE_MAX, _AGAIN_S) if leads_since is not None else []

    def replacements(self, now: float, node: Node | None, state: State) -> list[HoldBack]:
        """Return commands to hold back for what is left of long holdbacks. *node* is this node, which leads."""
        if node is None:
            return []
        commands = []
        for end in self._replacements.due(now, _ENDS_AT_ONCE_MAX, REPLACED_AFTER_S):
            left_s = self._ends.at(end) - now
            reasons = [
                holdback.reason for holdback in state.budgets[end.group].holdbacks if holdback.number == end.number
            ]
            if left_s > LONG_S:
                commands.append(HoldBack(node.name, node.incarnation, end.group, ceil(left_s * 1000), *reasons))
        return commands

    @property
    def next_at(self) -> float:
        """When the next holdback or hour may be over, or is to be replaced."""
        return min(self._ends.next_at, self._replacements.next_at)

    def _note_budget(self, budget: Budget, now: float) -> None:
        lasts_s: dict[EndHoldback | EndHour, float] = {}
        for holdback in budget.holdbacks:
            lasts_s[EndHoldback(budget.group, holdback.number)] = holdback.duration_ms / 1000
        if budget.hour and any(budget.sessions):
            lasts_s[EndHour(budget.group, budget.hour)] = HOUR_S
        self._put(budget.group, lasts_s, now)

    def _put(self, group: str, lasts_s: dict[EndHoldback | EndHour, float], now: float) -> None:
        """Set the ends of *group*, in seconds from *now*. An end that is known already keeps its time."""
        for end in self._of.pop(group, ()):
            if end not in lasts_s:
                self._ends.drop(end)
                if isinstance(end, EndHoldback):
                    self._replacements.drop(end)
        for end, seconds in lasts_s.items():
            if end not in self._ends:
                self._ends.put(end, now + seconds)
                if isinstance(end, EndHoldback) and seconds > LONG_S:
                    self._replacements.put(end, now + REPLACED_AFTER_S)
        if lasts_s:
            self._of[group] = dict.fromkeys(lasts_s)
        self._end_replaced([end for end in lasts_s if isinstance(end, EndHoldback) and end in self._replacements], now)

    def _end_replaced(self, long: list[EndHoldback], now: float) -> None:
        """Of *long* holdbacks of one group, oldest first, end those now that the newest one replaces."""
        for end in long[:-1]:
            if self._ends.at(end) <= self._ends.at(long[-1]):
                self._replacements.drop(end)
                self._ends.put(end, now)
