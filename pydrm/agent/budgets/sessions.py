"""
Warns when a group's `sessions_per_day` run out.

Failed attempts count, so a short outage can use them up. The resources then only wait, and would log nothing.
"""

from shlex import quote

from pydrm.core.state.records.budgets import Budget
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.budgets")

_LOW_PERCENT = 80

_USAGE = "the budget %s has used %d of its %d sessions_per_day, counting failed attempts"
_LOW = f"{_USAGE}; at the limit, its resources cannot connect for up to 25 hours"
_ENOUGH = "the budget %s has enough sessions again: it has used %d of its %d sessions_per_day"
_USED = (
    f"{_USAGE}; its resources cannot connect for up to 25 hours. If the provider allows more, run "
    "`pydrm budgets set %s --sessions-per-day N` with the budget's other limits, or call `drm.budgets.set`"
)


class SessionWarnings:
    def __init__(self) -> None:
        self._low: set[str] = set()
        self._used_up: set[str] = set()

    def changed(self, group: str, budget: Budget | None) -> None:
        """Warn once when few of the sessions of *group* are left, each time that they run out, and when that ends."""
        used, limit = (sum(budget.sessions), budget.sessions_per_day) if budget is not None else (0, 0)
        if not limit or 100 * used < _LOW_PERCENT * limit:
            if limit and group in self._low:
                logger.warning(_ENOUGH, group, used, limit, extra=event("budget.sessions_low"))
            self._low.discard(group)
            self._used_up.discard(group)
            return
        if used < limit:
            self._used_up.discard(group)
            if group not in self._low:
                logger.warning(_LOW, group, used, limit, extra=event("budget.sessions_low"))
        elif group not in self._used_up:
            self._used_up.add(group)
            logger.warning(_USED, group, used, limit, quote(group), extra=event("budget.sessions_used"))
        self._low.add(group)
