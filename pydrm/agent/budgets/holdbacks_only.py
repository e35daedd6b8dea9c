"""`HoldbacksOnly`: what a queue of handles sees of a third party that is held back under a name of its own."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from pydrm.agent.budgets.group_queue import GroupState
from pydrm.agent.budgets.permits import Permits
from pydrm.core.commands.budgets import Take
from pydrm.core.state.records.assignments import AssignmentKey
from pydrm.core.state.records.budgets import Budget


class HoldbacksOnly(msgspec.Struct, frozen=True):
    """The `PermitSource` of a third party: it tells whether that is held back, and knows no limits."""

    _held_back: Callable[[str], bool]
    _permits: Permits

    def state_of(self, group: str) -> GroupState | None:
        if not self._held_back(group):
            return None
        state = self._permits.state_of(group)
        holdbacks = state.budget.holdbacks if state is not None else ()
        return GroupState(Budget(group, holdbacks=holdbacks), 1.0, None, held_back=True)

    def has_permit(self, key: AssignmentKey, token: int, group: str) -> bool:
        return False

    async def take_permits(self, takes: list[Take]) -> set[int] | None:
        return {take.token for take in takes}
