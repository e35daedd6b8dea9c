"""
`CallersProposer`: proposes the changes that an app wants to the cluster, long ones in parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from pydrm.agent.reports.refusal import error_of
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import AddResources
from pydrm.core.state.answers import Done, Reason, Refused
from pydrm.core.state.records.definitions import Definition
from pydrm.errors import Unavailable
from pydrm.manager.definitions import PART_DEFINITIONS_MAX, checked_id, parts
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.system.clock import Clock

_EARLY_AGAIN_S = 0.05


class CallersProposer:
    """
    Each method returns when its commands are applied on this node. *timeout* is in seconds, for all parts together.

    Raises:
        ClusterRefused: The cluster refused a command; the parts before it took effect.
        Unavailable: No majority answered in time, or the node does not run. Some parts may have taken effect, or still
            do.
    """

    def __init__(self, running: Callable[[], RunningNode], clock: Clock) -> None:
        self._running = running
        self._clock = clock

    async def propose(self, command: Command, timeout: float) -> Done:
        deadline = self._clock.now() + timeout
        while True:
            node = self._running()
            try:
                answer = await node.engine.propose(command, timeout=max(deadline - self._clock.now(), 0.0))
            except Unavailable as error:
                if error.stopped or node.engine.status().has_majority:
                    raise
                raise Unavailable(f"{error} ({node.waits_for})") from None
            if not isinstance(answer, Refused):
                return answer
            # A new cluster has the newest protocol as soon as its last voter has joined.
            is_early = answer.reason is Reason.UNSUPPORTED and node.supervisor.upgrade_wait.is_over
            if not is_early or self._clock.now() >= deadline:
                raise error_of(answer)
            await self._clock.sleep(_EARLY_AGAIN_S)

    async def add(self, definitions: Iterable[Definition], timeout: float, *, if_absent: bool = False) -> None:
        """
        Add resources in as few commands as possible; each adds its part as a whole or not at all.

        Args:
            if_absent: Leave a resource as it is if the cluster has one with its id.
        """
        deadline = self._clock.now() + timeout
        # An app may register a handler and use it at once. Otherwise no node would seem to have it.
        await self._running().describing.catch_up(timeout)
        for part in parts(definitions):
            await self.propose(AddResources(part, if_absent), deadline - self._clock.now())

    async def propose_for(
        self, ids: Sequence[str], command: Callable[[tuple[str, ...]], Command], timeout: float
    ) -> list[str]:
        """
        Propose *command* for the resources *ids*, some hundred at a time; return the ids that the cluster has.

        Raises:
            ConfigurationError: One of *ids* cannot be an id; nothing was proposed.
        """
        ids = [checked_id(id) for id in ids]
        missing: set[str] = set()
        deadline = self._clock.now() + timeout
        for start in range(0, len(ids), PART_DEFINITIONS_MAX):
            part = tuple(ids[start : start + PART_DEFINITIONS_MAX])
            done = await self.propose(command(part), deadline - self._clock.now())
            missing.update(done.missing)
        return [id for id in dict.fromkeys(ids) if id not in missing]
