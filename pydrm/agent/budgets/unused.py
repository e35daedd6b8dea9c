"""Warnings about a budget that has no effect, because a resource is not in the intended group."""

import asyncio
import contextvars

from pydrm.agent.local_node import LocalNode
from pydrm.core.state.records.budgets import host_of
from pydrm.core.state.state import State
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.budgets")

# A budget is usually set first, and its resources may be added after others at the same host.
GRACE_S = 60.0


def is_used(group: str, state: State) -> bool:
    """Return whether any resource is in *group*, held or not."""
    return group in state.index.groups or any(
        record.definition.group == group for record in list(state.records.values())
    )


class UnusedBudgets:
    """Runs on the application's event loop."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        # By host. An entry outlasts its timer, so that each budget is only checked once.
        self._checks: dict[str, asyncio.TimerHandle] = {}

    def assigned(self, id: str, group: str, third_party: str) -> None:
        """If the resource *id* is outside its host's budget, check later whether all others are too."""
        host = host_of(third_party)
        # A budget that is named like a URL is also stored for its host.
        is_inside = host in group and self._has_limits(group)
        if not is_inside and host not in self._checks and self._has_limits(host):
            for removed in [one for one in self._checks if not self._has_limits(one)]:
                self._checks.pop(removed).cancel()
            call_later = asyncio.get_running_loop().call_later
            self._checks[host] = call_later(GRACE_S, self._check, host, id, context=contextvars.Context())

    def close(self) -> None:
        for timer in self._checks.values():
            timer.cancel()

    def _has_limits(self, group: str) -> bool:
        budget = self._node.cluster.state.budgets.get(group)
        return budget is not None and budget.limits

    def _check(self, host: str, id: str) -> None:
        state = self._node.cluster.state
        if self._has_limits(host) and id in state.records and not is_used(host, state):
            logger.warning(
                "the budget %s limits no resource: this one uses that host, but would need budget=%r to share it",
                host,
                host,
                extra=event("budget.unused", resource=id, node=self._node.name),
            )
