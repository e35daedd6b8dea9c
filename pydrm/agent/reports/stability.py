"""
`Stability`: decides when the cluster may forget which nodes gave a resource up.

Balancing leaves a resource where it is for as long as a failure of another node is remembered. Once it is forgotten,
the resource may be moved to that node again. A node that lacks a callback gives up everything that it is given, so each
attempt closes a connection that works. Therefore

- a failure of another living node is remembered for `REMEMBERED_S`;
- the failure of a node that has left or joined anew is forgotten once the resource stays open here;
- so is each failure if this node gave the resource up itself: then it was the third party that was away, and as long as
  that is remembered, one more failure is enough for a quarantine.
"""

from __future__ import annotations

import asyncio

from pydrm.agent.cluster import Cluster
from pydrm.agent.handles.handle import STABLE_S, Handle
from pydrm.agent.handles.reconcile import HandleStage
from pydrm.system.clock import Clock

# Longer than most rolling deploys. A resource is closed for an attempt on another node at most once in this time, and a
# node whose fault is over gets the resources that it gave up back at the latest then.
REMEMBERED_S = 600.0


class Stability:
    """On the app's loop. It has the open handles of resources that some node gave up, which are few."""

    def __init__(self, cluster: Cluster, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self._since: dict[Handle, float] = {}
        self._woken = asyncio.Event()

    def opened(self, handle: Handle) -> None:
        """Watch *handle*, which is open, if a node gave its resource up: it may prove that it works. Idempotent."""
        assignment = self._cluster.state.assignments.get(handle.key)
        if assignment is not None and assignment.failed and handle not in self._since:
            self._since[handle] = self._clock.now()
            self._woken.set()

    async def run(self) -> None:
        """Look at the handles every `STABLE_S` until cancelled."""
        while True:
            if not self._since:
                self._woken.clear()
                await self._woken.wait()
            await self._clock.sleep(STABLE_S)
            for handle, since in list(self._since.items()):
                if self._is_over(handle, since):
                    del self._since[handle]

    def _is_over(self, handle: Handle, since: float) -> bool:
        """Prove *handle* if it is time; return whether nothing is left to do for it."""
        state = self._cluster.state
        assignment = state.assignments.get(handle.key)
        if assignment is None or not assignment.failed or assignment.holder_under(handle.token) is None:
            return True
        if handle.stage is not HandleStage.LIVE:
            return True
        holder = assignment.holder
        # With overlap, a handle may be open before its node is the holder.
        if not handle.stable or holder is None or holder.token != handle.token:
            return False
        here = (holder.node, holder.incarnation)
        elsewhere = any(state.is_current(incarnation) for incarnation in assignment.failed)
        if elsewhere and here not in assignment.failed and self._clock.now() - since < REMEMBERED_S:
            return False
        handle.prove()
        return True
