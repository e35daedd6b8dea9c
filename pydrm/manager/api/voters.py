"""
Membership changes: adding and removing voters, one at a time, while the cluster is running.

A voter counts towards the quorum size even while it is down, so remove voters that are gone permanently. Five voters
tolerate two failures. All other nodes can be non-voting (`role = "worker"`).
"""

from collections.abc import Awaitable, Callable
from functools import partial

from pydrm.agent.reports.rejection import error_of
from pydrm.core.state.records.nodes import Role
from pydrm.core.state.records.settings import Settings
from pydrm.core.state.responses import CommandResponse, Done, Reason, Rejected
from pydrm.errors import ClusterRefused, Unavailable
from pydrm.manager.dispatch import Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import Proposer
from pydrm.system.clock import Clock

_RETRY_S = 0.2
_POLL_S = 0.02
_RESPONSE_TIMEOUT_S = 2.0
# An activity query without a body, which gets an empty response and has no effect; see `agent.relay.activity`.
_PING = b"\xc1"


class Voters:
    """
    The voting members of the cluster, available as `ResourceManager.voters`.

    Each change is based on this node's list of voters. If that list changes concurrently, the cluster rejects the
    change and it is retried automatically with the new list.
    """

    _part = "voters"

    def __init__(self, running: Callable[[], RunningNode], proposer: Proposer, clock: Clock) -> None:
        self._running = running
        self._proposer = proposer
        self._clock = clock

    @forward_to_node
    def names(self) -> list[str]:
        """Return the sorted names of the voters."""
        return self._known_names()

    @on_node_loop
    async def add(self, name: str, *, timeout: Timeout = 10) -> None:
        """
        Make the node *name* a voter. Idempotent.

        Start that node first, with the same `cluster`, `role = "voter"`, an empty data directory, and the current
        voters as `peers`. It must be connected to this node.

        Raises:
            ClusterRefused: The node isn't connected to this one (reason "not-found"); or it is this node, has the role
                "worker", or is a voter that has lost its data and needs `replace` ("conflict").
            Unavailable: No quorum before the timeout, or the node is still catching up with the Raft log; retry the
                call.
        """
        self._reject_identical()
        self._reject_self(name)
        deadline = self._clock.now() + seconds_of(timeout)
        if name in self._known_names():
            await self._proposer.catch_up(seconds_of(timeout))
            await self._reject_lost(name, deadline)
        await self._add(name, deadline - self._clock.now())

    async def _reject_lost(self, name: str, deadline: float) -> None:
        """Reject a voter that cannot connect because it has lost its data. It needs `replace`."""
        status = self._running().engine.status()
        problem = next((one for one in status.problems if one.peer == name and one.if_quorum), None)
        # The problem outlasts a replacement, until the node has connected to this one.
        if problem is not None and name in status.voters and not await self._responds(name, deadline):
            raise ClusterRefused(str(problem), reason="conflict")

    async def _add(self, name: str, timeout: float) -> None:
        await self._change(
            lambda left_s: self._running().engine.add_voter(name, timeout=left_s),
            timeout,
            done=lambda voters: name in voters,
        )

    @on_node_loop
    async def remove(self, name: str, *, timeout: Timeout = 10) -> None:
        """
        Remove the node *name* from the voters. If it is running, it continues without a vote until you stop it.

        Once this returns, the remaining voters no longer depend on that node, even if they all lose power.

        Raises:
            ClusterRefused: The node isn't a voter (reason "not-found"), it is the last voter ("invalid"), or too few of
                the remaining voters are connected and not shutting down to form a quorum ("conflict").
            Unavailable: No quorum before the timeout; retry the call.
        """
        self._reject_identical()
        await self._change(partial(self._remove, name), seconds_of(timeout), done=lambda voters: name not in voters)

    async def _remove(self, name: str, timeout: float, *, revision: int | None = None) -> CommandResponse:
        deadline = self._clock.now() + timeout
        node = await self._until_quorum(name, deadline)
        if problem := node.quorum.problem_of_removing(name):
            raise ClusterRefused(
                f"{name} keeps its vote, because {problem}. Start or remove the unavailable voters first",
                reason="conflict",
            )
        return await node.engine.remove_voter(name, timeout=max(deadline - self._clock.now(), 0.0), revision=revision)

    async def _until_quorum(self, name: str, deadline: float) -> RunningNode:
        # Without quorum the guard cannot be checked, and a proposal would be committed by whichever voter returns.
        while not ((node := self._running()).quorum.exists and node.has_joined):
            if self._clock.now() >= deadline:
                raise Unavailable(f"no quorum, so the removal of {name} was not proposed ({node.waits_for})")
            await self._clock.sleep(_POLL_S)
        return node

    @on_node_loop
    async def replace(self, name: str, *, timeout: Timeout = 60) -> None:
        """
        Restore a voter that lost its data directory, under the same name.

        This removes the voter, waits until the node has restarted and connected to this one, and adds it again. It is
        idempotent, even if a previous call was interrupted between these steps: a voter that is running with the data
        directory that the cluster knows is left as it is.

        Raises:
            ClusterRefused: As for `remove`; or the node is this node or has the role "worker" (reason "conflict"), or
                it was never a voter ("not-found").
            Unavailable: The node didn't connect in time, or there is no quorum. Completed steps aren't rolled back.
        """
        # `add` would also reject this node, but only after it has lost its vote.
        self._reject_self(name)
        self._reject_identical()
        deadline = self._clock.now() + seconds_of(timeout)
        try:
            await self._change(partial(self._remove_if_lost, name), seconds_of(timeout), done=lambda voters: True)
        except ClusterRefused as rejected:
            if rejected.reason != "not-found":
                raise
            self._reject_unknown(name)
        while True:
            try:
                await self._add(name, deadline - self._clock.now())
                return
            except ClusterRefused as rejected:
                if rejected.reason != "not-found":
                    raise
                if self._clock.now() > deadline:
                    raise Unavailable(
                        f"{name} was removed from the voters but not added again yet: {rejected}"
                    ) from rejected
            await self._clock.sleep(_RETRY_S)

    async def _remove_if_lost(self, name: str, timeout: float) -> CommandResponse:
        """
        Remove the voter *name* unless it responds. Nodes don't connect to a voter that has lost its data.

        The result only counts if the voters haven't changed meanwhile, because another call may be replacing it too.
        """
        deadline = self._clock.now() + timeout
        node = await self._until_quorum(name, deadline)
        before = _settings(node)
        if before.voter(name) is None or not await self._responds(name, deadline):
            return await self._remove(name, deadline - self._clock.now(), revision=before.voters_revision)
        await self._proposer.catch_up(deadline - self._clock.now())
        if _settings(node).voters_revision != before.voters_revision:
            return Rejected(Reason.STALE, "the voters have changed meanwhile")
        return Done()

    async def _responds(self, name: str, deadline: float) -> bool:
        """
        Return whether the node *name* responds, directly or through a peer. Raises Unavailable if that stays unknown.

        This node's connections don't tell: one outlasts a power cut by seconds, and a starting node lacks some.
        """
        while True:
            node = await self._until_quorum(name, deadline)
            try:
                await node.engine.request(name, _PING, timeout=min(deadline - self._clock.now(), _RESPONSE_TIMEOUT_S))
                return True
            except Unavailable as error:
                if error.stopped:
                    raise
                # Without quorum, it may be this node that is cut off.
                if error.unsent and node.quorum.exists and name not in node.engine.status().linked:
                    return False
                if self._clock.now() + _RETRY_S >= deadline:
                    raise Unavailable(f"{name} was not replaced, because it may still be running: {error}") from None
            await self._clock.sleep(_RETRY_S)

    def _reject_identical(self) -> None:
        if self._running().is_identical:
            raise ClusterRefused(
                "with `discover`, votes move automatically: start or stop replicas, or change the setting `voters`",
                reason="unsupported",
            )

    def _reject_self(self, name: str) -> None:
        if name == self._running().name:
            raise ClusterRefused(
                f"{name} is this node, which cannot add itself: send the request to another node", reason="conflict"
            )

    def _reject_unknown(self, name: str) -> None:
        """
        Reject a node that was never a voter, unless it is connected, in which case `add` decides.

        Otherwise, `replace` would wait until the timeout for a misspelled name.
        """
        engine = self._running().engine
        node = engine.state.nodes.get(name)
        if (node is None or node.role is Role.WORKER) and name not in engine.status().linked:
            voters = ", ".join(self._known_names())
            raise ClusterRefused(
                f"{name} never was a voter; the voters are {voters}. To give a new node a vote, start it and add it",
                reason="not-found",
            )

    def _known_names(self) -> list[str]:
        """Like `names`, but also before this node has joined: a change waits for that, while a query raises."""
        return sorted(self._running().engine.status().voters)

    async def _change(
        self,
        change: Callable[[float], Awaitable[CommandResponse]],
        timeout: float,
        *,
        done: Callable[[list[str]], bool],
    ) -> None:
        """
        Apply *change*, retrying after a concurrent change, and wait until this node sees the new voters.

        Args:
            change: Proposes the change, given a timeout in seconds.
            done: Returns whether a list of voters reflects the change.
        """
        deadline = self._clock.now() + timeout
        while True:
            response = await change(max(deadline - self._clock.now(), 0.0))
            if not isinstance(response, Rejected):
                while not done(self._known_names()) and self._clock.now() < deadline:
                    await self._clock.sleep(_POLL_S)
                return
            if response.reason is not Reason.STALE or self._clock.now() > deadline:
                raise error_of(response)


def _settings(node: RunningNode) -> Settings:
    settings = node.engine.state.settings
    assert settings is not None, "the node has joined"
    return settings
