"""
Tells the cluster which handles have waiting messages, so that rebalancing skips them, and `plan` can warn of a loss.

A handle is marked with the report of the failure that makes its messages wait, so that costs no report of its own. The
mark is cleared by a periodic check. A callback that fails on every other message therefore doesn't change it each
time, and the marks of thousands of feeds are cleared by a few commands when their database is back.

Since protocol 10.
"""

import asyncio
from collections.abc import Callable

from pydrm.agent.cluster import Cluster
from pydrm.agent.handles.handle import Handle
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.system.clock import Clock

CHECK_S = 5.0


class WaitingMessages:
    """
    Runs on the application's event loop.

    Args:
        report: Reports the status of a handle again.
    """

    def __init__(self, cluster: Cluster, clock: Clock, report: Callable[[Handle], None]) -> None:
        self._cluster = cluster
        self._clock = clock
        self._report = report
        # The marked handles, and whether each has had waiting messages since the last check.
        self._marked: dict[Handle, bool] = {}
        # Those of them whose latest waiting messages would have been handed over.
        self._handing_over: set[Handle] = set()
        self._woken = asyncio.Event()

    def changed(self, handle: Handle) -> None:
        """Mark *handle* if it has waiting messages."""
        if handle.phase.is_live and handle.has_waiting_messages:
            self._mark(handle)
            self._woken.set()

    def is_marked(self, handle: Handle) -> bool:
        """Return whether a report of *handle* must say that it has waiting messages."""
        return handle in self._marked and protocol_active(self._cluster.state.settings, Since.WAITING_MESSAGES)

    def hands_over(self, handle: Handle) -> bool:
        """Return whether a report of *handle* must say that a move would hand them over."""
        return handle in self._handing_over

    async def run(self) -> None:
        """Check the marked handles every `CHECK_S` seconds until cancelled."""
        while True:
            if not self._marked:
                self._woken.clear()
                await self._woken.wait()
            await self._clock.sleep(CHECK_S)
            for handle in list(self._marked):
                self._check(handle)

    def _check(self, handle: Handle) -> None:
        if not handle.phase.is_live:
            self._unmark(handle)
            return

        if handle.has_waiting_messages:
            self._mark(handle)
        elif self._marked[handle]:
            self._marked[handle] = False
        else:
            self._unmark(handle)

        # The state also differs for a handle that was marked before the protocol was raised.
        holder = self._cluster.state.holder_under(handle.key, handle.token)
        marks = (self.is_marked(handle), self.hands_over(handle))
        if holder is not None and (holder.has_waiting_messages, holder.hands_over_messages) != marks:
            self._report(handle)

    def _mark(self, handle: Handle) -> None:
        self._marked[handle] = True
        if handle.hands_over_messages:
            self._handing_over.add(handle)
        else:
            self._handing_over.discard(handle)

    def _unmark(self, handle: Handle) -> None:
        del self._marked[handle]
        self._handing_over.discard(handle)
