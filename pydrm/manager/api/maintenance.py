"""`Planned`: the methods of `ResourceManager` for changes that an operator has planned, such as a deploy."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from pydrm.core.commands.nodes import Cordon, Even, ForgetNode, Uncordon
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import Move
from pydrm.core.decide.placement.stop_plan import goes_on
from pydrm.errors import ClusterRefused
from pydrm.manager.api.upgrade import finish_upgrade
from pydrm.manager.definitions import checked_id
from pydrm.manager.dispatch import Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import CallersProposer
from pydrm.manager.views.drain import left_at
from pydrm.manager.views.plan import plan_of
from pydrm.results import LeftRow, Plan
from pydrm.system.clock import Clock

_LOOK_AGAIN_S = 0.05


class Planned:
    _part = ""
    _clock: Clock
    _proposer: CallersProposer
    # Raises Unavailable if no node runs.
    _running: Callable[[], RunningNode]

    @on_node_loop
    async def cordon(self, node: str, *, timeout: Timeout = 10) -> None:
        """
        Have the node *node* get nothing new until `uncordon`. It keeps its resources. Safe to repeat.

        That outlives restarts, and ends a drain of the node. A resource that no other node may hold still goes to it.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be cordoned; repeat the call.
        """
        await self._proposer.propose(Cordon(node), seconds_of(timeout))

    @on_node_loop
    async def uncordon(self, node: str, *, timeout: Timeout = 10) -> None:
        """
        Let the node *node* get resources again. Safe to repeat.

        It gets its share as a node does that has joined: after `even_after`, or by `balance`.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The cordon may still end; repeat the call.
        """
        await self._proposer.propose(Uncordon(node), seconds_of(timeout))

    @on_node_loop
    async def drain(self, node: str, *, timeout: Timeout = 10) -> list[LeftRow]:
        """
        Cordon the node *node*, and have it hand over its resources, while its process goes on. Safe to repeat.

        Return when it holds nothing, when nothing more can be moved, or when *timeout* is over. The rest goes on
        moving after that, until `uncordon` or `cordon`.

        Returns:
            The resources that the node still holds, and why.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be drained; repeat the call.
        """
        deadline = self._clock.now() + seconds_of(timeout)
        await self._proposer.propose(Cordon(node, drains=True), seconds_of(timeout))
        while self._clock.now() < deadline and goes_on(self._running().engine.state, node):
            await self._clock.sleep(_LOOK_AGAIN_S)
        # With 100,000 resources that takes a second.
        return await asyncio.to_thread(self.left_at, node)

    @forward_to_node
    def left_at(self, node: str) -> list[LeftRow]:
        """
        Return the resources that the drained node *node* still holds, and why, as this node knows it.

        Raises:
            Unavailable: This manager does not run.
        """
        return left_at(self._running().engine.state, node)

    @on_node_loop
    async def move(self, id: str, node: str, *, timeout: Timeout = 10) -> None:
        """
        Have the node *node* hold the resource *id*. Safe to repeat.

        Returns when that is decided. The present holder keeps the resource until *node* is ready to open it. The
        resource is not moved for the sake of the load then, until it has had another holder. If it is on its way
        already, this waits for that.

        Raises:
            ClusterRefused: There is no such resource or node (reason "not-found"), or the node may not hold it
                ("invalid"); the error says why. Or the resource had no holder in time, or was on its way ("stale"); or
                a node is too old ("unsupported").
            Unavailable: No majority answered in time. The resource may still be moved; repeat the call.
        """
        command = Move(checked_id(id), node)
        await self._propose_anew(lambda: command, seconds_of(timeout))

    @forward_to_node
    def plan(self, *, without: str) -> Plan:
        """
        Tell which resources the node *without* hands over when it stops, how long that takes, and whether it is safe.

        Changes nothing. It is safe only if this node has quorum, and enough other voters are linked and not stopping.

        Raises:
            ClusterRefused: There is no such node (reason "not-found").
            Unavailable: This manager does not run.
        """
        node = self._running()
        return plan_of(node.engine.state, without, node.quorum)

    @on_node_loop
    async def balance(self, *, timeout: Timeout = 10) -> None:
        """
        Give each node its share of the resources now.

        The cluster does so by itself when no node has joined for `even_after`, so that a deploy moves each resource as
        seldom as can be. A node that ends again and again is still passed over.

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"): then each node gets its share when it joins.
            Unavailable: No majority answered in time. Resources may still be moved; repeat the call.
        """
        # A node may have joined meanwhile.
        await self._propose_anew(lambda: Even(self._running().engine.state.next_incarnation - 1), seconds_of(timeout))

    @on_node_loop
    async def forget_node(self, name: str, *, timeout: Timeout = 10) -> None:
        """
        Drop a node without a vote that has left from the list of nodes. It may come back.

        The cluster does so by itself with all but the newest 100 of them.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"); or it runs, has a vote, or may still have
                resources open ("invalid").
            Unavailable: No majority answered in time. The node may still be dropped; repeat the call.
        """
        known = self._running().engine.state.nodes.get(name)
        incarnation = known.incarnation if known is not None else 0
        await self._proposer.propose(ForgetNode(name, incarnation), seconds_of(timeout))

    @on_node_loop
    async def finish_upgrade(self, *, timeout: Timeout = 10) -> int:
        """
        Put the newest protocol that all nodes can apply in force now, and return its number. Safe to repeat.

        The cluster does so by itself a day after the last node was upgraded. Until then a node can go back to its
        former version of pydrm, and afterwards it cannot. `status` has the reason for the wait under "protocol".

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"); the error names it.
            Unavailable: No majority answered in time. The protocol may still come into force; repeat the call.
        """
        return await finish_upgrade(self._running(), seconds_of(timeout))

    async def _propose_anew(self, command: Callable[[], Command], timeout_s: float) -> None:
        """Propose *command*, and another one for as long as the cluster answers that the last one was stale."""
        deadline = self._clock.now() + timeout_s
        while True:
            try:
                await self._proposer.propose(command(), deadline - self._clock.now())
                return
            except ClusterRefused as refused:
                if refused.reason != "stale" or self._clock.now() + _LOOK_AGAIN_S >= deadline:
                    raise
            await self._clock.sleep(_LOOK_AGAIN_S)
