"""
The cooldowns of resources that have neither a group nor a known third party, as is usual for a custom kind.

Such a resource waits alone, in a cooldown named "ID@KIND". Like one named "ID@HOST", it is replicated, follows the
resource to its next holder, and ends when the resource is changed or removed.

A node may have tens of thousands of these resources, and few are ever rate limited. So a hold only gets a gate when it
calls `hold_back`, or when another hold of its resource has started a cooldown.
"""

import asyncio

from pydrm.agent.budgets.limiter import Limiter
from pydrm.agent.handles.handle import Handle
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.table import HandleTable
from pydrm.core.decide.budgets import cooldown_name
from pydrm.core.state.records.budgets import split_cooldown_name


class OwnCooldowns:
    """Runs on the application's event loop."""

    def __init__(self, handles: HandleTable, limiter: Limiter) -> None:
        self._handles = handles
        self._limiter = limiter
        # All holds share this bound method, which saves an object for each.
        self._add_gate_of_hold = self._requested_by

    def launched(self, handle: Handle, hold: Hold) -> None:
        """Let *hold* start a cooldown, and make it wait for one that an earlier hold has started."""
        hold._add_gate = self._add_gate_of_hold
        self._join_cooldown(handle, hold)

    def changed(self, name: str) -> None:
        """Apply the cooldown *name* to handles that were launched before it began, such as the target of a move."""
        resource, _ = split_cooldown_name(name)
        for handle in self._handles.get((resource, 0), {}).values():
            # A handle that has just been launched only gets its hold in the first step of its task.
            asyncio.get_running_loop().call_soon(self._join_if_listed, handle)

    def _join_if_listed(self, handle: Handle) -> None:
        if handle.hold is not None and self._handles.find(handle.key, handle.token) is handle:
            self._join_cooldown(handle, handle.hold)

    def _join_cooldown(self, handle: Handle, hold: Hold) -> None:
        if hold._budget is None and not self._limiter.is_idle and self._limiter.cooldowns.is_active(_name_of(hold)):
            self._add_gate(handle, hold)

    def _requested_by(self, hold: Hold) -> None:
        handle = self._handles.find((hold.resource.id, 0), hold.token)
        # When the handle has exited, nothing would remove its gate.
        if handle is not None and handle.hold is hold:
            self._add_gate(handle, hold)

    def _add_gate(self, handle: Handle, hold: Hold) -> None:
        hold._budget = gate = self._limiter.own_gate(handle.key, handle.token, _name_of(hold))
        handle.use_gate(gate)


def _name_of(hold: Hold) -> str:
    return cooldown_name(hold.resource.id, hold.resource.kind)
