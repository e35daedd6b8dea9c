"""
`Voters`: the nodes that have a vote, changed one at a time while the cluster works.

A voter counts for majorities whether it runs or not. So take the vote of a node that will not come back, and have five
voters to survive the loss of two. All other nodes can be workers, which have no vote.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from pydrm.agent.reports.refusal import error_of
from pydrm.core.state.answers import Answer, Reason, Refused
from pydrm.core.state.records.nodes import Role
from pydrm.errors import ClusterRefused, Unavailable
from pydrm.manager.dispatch import Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.system.clock import Clock

_RETRY_S = 0.2
_POLL_S = 0.02


class Voters:
    """
    The type of `ResourceManager.voters`. Timeouts are in seconds.

    Each change applies to the list of voters that this node knows. If the list has changed meanwhile, the cluster
    refuses the change, and it is made anew from the new list.
    """

    _part = "voters"

    def __init__(self, running: Callable[[], RunningNode], clock: Clock) -> None:
        self._running = running
        self._clock = clock

    @forward_to_node
    def names(self) -> list[str]:
        """Return the names of the voters, sorted, as this node knows them."""
        return sorted(self._running().engine.status().voters)

    @on_node_loop
    async def add(self, name: str, *, timeout: Timeout = 10) -> None:
        """
        Give the node *name* a vote. Safe to repeat.

        Start that node first: with the same `cluster`, `role = "voter"`, an empty data directory, and `peers` that list
        the voters. It must be linked with this node.

        Raises:
            ClusterRefused: The node is not linked with this one (reason "not-found"). Or it is this node or a worker,
                or another data directory has its name ("conflict").
            Unavailable: No majority answered in time, or the node still lacks too much of the log: repeat the call.
        """
        self._refuse_self(name)
        await self._change(
            lambda node, left_s: node.engine.add_voter(name, timeout=left_s),
            seconds_of(timeout),
            done=lambda voters: name in voters,
        )

    @on_node_loop
    async def remove(self, name: str, *, timeout: Timeout = 10) -> None:
        """
        Take the vote of the node *name* away. If the node runs, it goes on without a vote until you stop it.

        Once this has returned, the other voters do not need that node any more, even after a power cut of all.

        Raises:
            ClusterRefused: The node has no vote (reason "not-found"), or it is the last voter ("invalid"). Or the
                remaining voters that are linked with this node and not stopping would have no quorum ("conflict").
            Unavailable: No majority answered in time: repeat the call.
        """
        await self._change(partial(self._remove, name), seconds_of(timeout), done=lambda voters: name not in voters)

    async def _remove(self, name: str, node: RunningNode, timeout: float) -> Answer:
        deadline = self._clock.now() + timeout
        # Without quorum the guard cannot be checked, and a proposal would be committed by whichever voter returns.
        while not (node.quorum.exists and node.has_joined):
            if self._clock.now() >= deadline:
                raise Unavailable(f"no quorum, so the removal of {name} was not proposed ({node.waits_for})")
            await self._clock.sleep(_POLL_S)
            node = self._running()
        if problem := node.quorum.problem_of_removing(name):
            raise ClusterRefused(
                f"{name} keeps its vote, because {problem}. Start or remove the unavailable voters first",
                reason="conflict",
            )
        return await node.engine.remove_voter(name, timeout=max(deadline - self._clock.now(), 0.0))

    @on_node_loop
    async def replace(self, name: str, *, timeout: Timeout = 60) -> None:
        """
        Give a node that lost its data directory a new vote under its old name.

        Takes the old vote away, waits until the node is started again and linked with this one, and gives it a vote.
        Safe to repeat, also after an interruption between these steps.

        Raises:
            ClusterRefused: As for `remove`. Or the node is a worker or this node (reason "conflict"), or no voter ever
                had this name ("not-found").
            Unavailable: The node was not linked in time, or no majority answered. The steps that were done stay done.
        """
        # `add` would refuse this node too, but only after its vote is gone.
        self._refuse_self(name)
        deadline = self._clock.now() + seconds_of(timeout)
        try:
            await self.remove(name, timeout=timeout)
        except ClusterRefused as refused:
            if refused.reason != "not-found":
                raise
            self._refuse_stranger(name)
        while True:
            try:
                await self.add(name, timeout=deadline - self._clock.now())
                return
            except ClusterRefused as refused:
                if refused.reason != "not-found":
                    raise
                if self._clock.now() > deadline:
                    raise Unavailable(
                        f"the old vote of {name} is gone, and it has no new one yet: {refused}"
                    ) from refused
            await self._clock.sleep(_RETRY_S)

    def _refuse_self(self, name: str) -> None:
        if name == self._running().name:
            raise ClusterRefused(
                f"{name} is this node, which is not linked with itself: ask another node", reason="conflict"
            )

    def _refuse_stranger(self, name: str) -> None:
        """
        Refuse a node without a vote that never had one, unless it is linked: `add` decides about that.

        Otherwise `replace` would wait for a node that nobody starts, such as one whose name has a typing error.
        """
        engine = self._running().engine
        node = engine.state.nodes.get(name)
        if (node is None or node.role is Role.WORKER) and name not in engine.status().linked:
            raise ClusterRefused(
                f"{name} never was a voter; the voters are {', '.join(self.names())}. To give a new node a vote, start "
                "it and add it",
                reason="not-found",
            )

    async def _change(
        self,
        change: Callable[[RunningNode, float], Awaitable[Answer]],
        timeout: float,
        *,
        done: Callable[[list[str]], bool],
    ) -> None:
        """
        Make *change*, again if another change was faster; return when this node knows the new voters.

        Args:
            change: Proposes the change within so many seconds.
            done: Tells from a list of voters whether it has the change.
        """
        deadline = self._clock.now() + timeout
        while True:
            answer = await change(self._running(), max(deadline - self._clock.now(), 0.0))
            if not isinstance(answer, Refused):
                while not done(self.names()) and self._clock.now() < deadline:
                    await self._clock.sleep(_POLL_S)
                return
            if answer.reason is not Reason.STALE or self._clock.now() > deadline:
                raise error_of(answer)
