"""
Timers for cooldowns and for the hourly buckets of session quotas. Sans I/O.

As with leases, each node starts a timer when it applies the change, and each command identifies the cooldown or the
hour that it ends.

From protocol 3 on, `resume` subtracts the elapsed time after a restart. The leader also periodically replaces a long
cooldown with its remainder. This works with any protocol and keeps the duration in the state up to date.
"""

from math import ceil

from pydrm.agent.leader.timers import TimerQueue
from pydrm.core.commands.budgets import EndHoldback, EndHour, HoldBack
from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import BudgetChanged, BudgetDropped, Change
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State

HOUR_S = 3600.0

# A cooldown is replaced with its remainder after `REPLACED_AFTER_S`, if more than `LONG_S` remains.
REPLACED_AFTER_S = 600.0
LONG_S = 1200.0

_RETRY_S = 0.1
_EXPIRY_BATCH_MAX = 100


class BudgetWatch:
    def __init__(self) -> None:
        self._ends: TimerQueue[EndHoldback | EndHour] = TimerQueue()
        self._of: dict[str, dict[EndHoldback | EndHour, None]] = {}
        self._replacements: TimerQueue[EndHoldback] = TimerQueue()

    def record(self, change: Change, now: float) -> None:
        """Process a change applied at *now*. Only budget changes are relevant."""
        match change:
            case BudgetChanged(budget=budget):
                self._record_budget(budget, now)
            case BudgetDropped(group=group):
                self._put(group, {}, now)

    def restored(self, state: State, now: float) -> None:
        """Load *state*, restored from a snapshot at *now*. Known cooldowns and hours keep their deadlines."""
        for group in [group for group in self._of if group not in state.budgets]:
            self._put(group, {}, now)
        for budget in state.budgets.values():
            self._record_budget(budget, now)

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Subtract the elapsed time from each cooldown and each hour."""
        for group, budget in state.budgets.items():
            for cooldown in budget.cooldowns:
                rest_s = cooldown.duration_ms / 1000 - ages.age_s(cooldown.number)
                self._ends.advance(EndHoldback(group, cooldown.number), now + rest_s)
            self._ends.advance(EndHour(group, budget.hour), now + HOUR_S - ages.age_s(budget.hour))

    def due(self, now: float, leads_since: float | None) -> list[EndHoldback | EndHour]:
        """Return commands to end expired cooldowns and hours, if this node is the leader."""
        return self._ends.due(now, _EXPIRY_BATCH_MAX, _RETRY_S) if leads_since is not None else []

    def replacements(self, now: float, node: Node | None, state: State) -> list[HoldBack]:
        """Return commands that replace long cooldowns with their remainder. *node* is this node, the leader."""
        if node is None:
            return []
        commands = []
        for end in self._replacements.due(now, _EXPIRY_BATCH_MAX, REPLACED_AFTER_S):
            left_s = self._ends.at(end) - now
            reasons = [
                cooldown.reason for cooldown in state.budgets[end.group].cooldowns if cooldown.number == end.number
            ]
            if left_s > LONG_S:
                commands.append(HoldBack(node.name, node.incarnation, end.group, ceil(left_s * 1000), *reasons))
        return commands

    @property
    def next_at(self) -> float:
        """The earliest time at which a cooldown or an hour may expire or need replacing."""
        return min(self._ends.next_at, self._replacements.next_at)

    def _record_budget(self, budget: Budget, now: float) -> None:
        lasts_s: dict[EndHoldback | EndHour, float] = {}
        for cooldown in budget.cooldowns:
            lasts_s[EndHoldback(budget.group, cooldown.number)] = cooldown.duration_ms / 1000
        if budget.hour and any(budget.sessions):
            lasts_s[EndHour(budget.group, budget.hour)] = HOUR_S
        self._put(budget.group, lasts_s, now)

    def _put(self, group: str, lasts_s: dict[EndHoldback | EndHour, float], now: float) -> None:
        """Set the timers of *group*, in seconds from *now*. Existing timers keep their deadlines."""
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
        """End the cooldowns that the newest one supersedes. *long* lists a group's long cooldowns, oldest first."""
        for end in long[:-1]:
            if self._ends.at(end) <= self._ends.at(long[-1]):
                self._replacements.drop(end)
                self._ends.put(end, now)
