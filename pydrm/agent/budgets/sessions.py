"""Warns when a group's `sessions_per_day` run out."""

from __future__ import annotations

from pydrm.core.state.records.budgets import Budget
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.budgets")

# The part of the sessions at which the first warning is logged.
_LOW = 0.8


class SessionWarnings:
    def __init__(self) -> None:
        # For each group with few sessions: whether it had any left at its last change.
        self._had_any: dict[str, bool] = {}

    def changed(self, group: str, budget: Budget | None) -> None:
        """Warn once when few of the sessions of *group* are left, and once when none is."""
        had_any = self._had_any.pop(group, None)
        if budget is None or not 0 < _LOW * budget.sessions_per_day <= sum(budget.sessions):
            return
        self._had_any[group] = budget.sessions_left
        text = "the budget %s has used %d of its %d sessions_per_day, counting failed attempts; %s"
        usage = (group, sum(budget.sessions), budget.sessions_per_day)
        if budget.sessions_left and had_any is None:
            effect = "at the limit, nothing in it connects for up to 25 hours"
            logger.warning(text, *usage, effect, extra=event("budget.sessions_low"))
        elif not budget.sessions_left and had_any is not False:
            effect = (
                "nothing in it connects for up to 25 hours. If the provider allows more, raise the limit with "
                "`pydrm budgets set` or `drm.budgets.set`, and repeat the budget's other limits there"
            )
            logger.warning(text, *usage, effect, extra=event("budget.sessions_used"))
