"""Keeps a stopping identical replica running until the cluster no longer needs its vote."""

from __future__ import annotations

import asyncio
import contextlib

from pydrm.engine import Engine
from pydrm.errors import DrmError
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.node")

_POLL_S = 0.02
_REQUEST_TIMEOUT_S = 1.0

# Even if the resources have used up `drain_timeout`.
_WAIT_MIN_S = 3.0


class VoteHandover:
    """Call `begin` before the resources are handed over, and `finish` after the node has resigned its lease."""

    def __init__(self, node: str, engine: Engine, clock: Clock, drain_timeout_s: float) -> None:
        self._node = node
        self._engine = engine
        self._clock = clock
        self._deadline = clock.now() + drain_timeout_s

    async def begin(self) -> None:
        await self._may_exit()

    async def finish(self) -> None:
        deadline = max(self._deadline, self._clock.now() + _WAIT_MIN_S)
        while not await self._may_exit() and self._clock.now() < deadline:
            await self._clock.sleep(_POLL_S)
        status = self._engine.status()
        if status.voters == (self._node,):
            message = "%s is the last voter, so the cluster's state is lost. New replicas will wait for `pydrm init`"
        elif status.votes:
            message = "%s is stopping, but its vote has not moved. The cluster may be left without quorum"
        else:
            return
        logger.warning(message, self._node, extra=event("node.vote_not_moved", node=self._node))

    async def _may_exit(self) -> bool:
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                    return await self._engine.give_up_vote()
        except DrmError:
            return True  # the engine has failed, and no longer votes
        return False
