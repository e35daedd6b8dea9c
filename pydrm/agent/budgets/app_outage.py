"""
Treats the application's own code as one more third party, since hooks and handlers share its database; see `outages`.

    Rule 1.  A resource is affected if its last failure arose in a hook or callback, or in a custom handler, where the
             origin is unknown. The replicated state says so, whichever node saw the failure.
    Rule 2.  The outage is over once an affected resource has worked for `RECOVERY_CONFIRM_S`. Its node then retries
             those that it holds, and ends the quarantines.
    Rule 3.  A connection that was dropped and soon reopened by the same holder shows nothing about an outage.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from pydrm.agent.budgets.outages import RECOVERY_CONFIRM_S, RECOVERY_INTERVAL_S, end_quarantines, paced
from pydrm.agent.cluster import Cluster
from pydrm.agent.handles.handle import Handle
from pydrm.agent.handles.handle_status import STABLE_S
from pydrm.agent.handles.kind import Kinds
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.failures import Origin
from pydrm.system.clock import Clock


class AppOutage:
    """
    Args:
        handles: Returns this node's handles.
    """

    def __init__(self, cluster: Cluster, kinds: Kinds, clock: Clock, handles: Callable[[], list[Handle]]) -> None:
        self._cluster = cluster
        self._kinds = kinds
        self._clock = clock
        self._handles = handles
        self._healthy_since: dict[Handle, float] = {}
        self._any = asyncio.Event()
        self._next_at = float("-inf")

    def record(self, handle: Handle) -> None:
        """Record that the status of *handle* has changed."""
        if not handle.works:
            self._healthy_since.pop(handle, None)
            return
        failing = self._cluster.state.failing.get(handle.key[0])
        if failing is None or self._clock.now() < self._next_at or not self._is_affected(failing.resource):
            return
        if handle.errors is None or self._clock.wall() - failing.since_ms / 1000 >= STABLE_S:
            self._healthy_since.setdefault(handle, self._clock.now())
            self._any.set()

    async def run(self) -> None:
        """Trigger retries after outages, until cancelled."""
        while True:
            if not self._healthy_since:
                self._any.clear()
                await self._any.wait()
            await self._clock.sleep(RECOVERY_CONFIRM_S / 4)
            now = self._clock.now()
            due = [handle for handle, since in self._healthy_since.items() if now - since >= RECOVERY_CONFIRM_S]
            for handle in due:
                del self._healthy_since[handle]
            if any(handle.valid and handle.healthy_since is not None for handle in due):
                await self._end()

    async def _end(self) -> None:
        waiting = [handle for handle in self._handles() if _waits(handle) and self._is_affected(handle.key[0])]
        # A recovery that nobody waits for must not delay the next one.
        if not waiting and not any(map(self._is_affected, list(self._cluster.state.quarantined))):
            return
        self._next_at = self._clock.now() + RECOVERY_INTERVAL_S
        self._healthy_since.clear()
        async for handle in paced(waiting, self._clock):
            if _waits(handle):
                handle.reconnect(replaces=False)
        await end_quarantines(self._cluster, lambda definition: self._is_affected(definition.id))

    def _is_affected(self, resource: str) -> bool:
        state = self._cluster.state
        failing, record = state.failing.get(resource), state.records.get(resource)
        if failing is None or record is None:
            return False
        origin = failing.fault.origin
        return origin is Origin.APP or (origin is Origin.UNKNOWN and self._kinds.is_custom(record.definition.kind))


def _waits(handle: Handle) -> bool:
    """Return whether *handle* is going to retry by itself, unlike one that has failed permanently."""
    return handle.valid and (handle.condition is Condition.RETRYING or bool(handle.stall))
