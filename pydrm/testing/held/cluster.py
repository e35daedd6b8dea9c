"""
A single-node in-memory cluster for testing sources and kinds that deliver events; see `Held`.

Commands are applied immediately. The state machine and the event store are real, but nothing is written to disk, and
resources owned by a source are not opened. `HeldCluster` must be created on a running loop.
"""

import asyncio
import random
import secrets
from functools import partial
from typing import cast

from pydrm.agent.events.deliveries import Deliveries
from pydrm.agent.events.due import DueDeliveries
from pydrm.agent.events.publishing import Publishing
from pydrm.agent.handles.interface.kind import Kind, Kinds
from pydrm.agent.handles.parts.services import EventStoreAccess
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.agent.local_node import AgentSettings, LocalNode
from pydrm.core.commands.nodes import Join
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.resources import AddResources
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.machine import apply
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.responses import CommandResponse, Done
from pydrm.core.state.state import State
from pydrm.engine import SystemHost
from pydrm.manager.definitions import DefinitionBuilder
from pydrm.system.clock import SystemClock

__all__ = ["HeldCluster"]

LEASE_TTL_MS = 2000
INTERVAL_S = 0.05


class HeldCluster:
    """
    A cluster to which *resource*, of *kind*, has been added and assigned to node "a".

    If the kind delivers events, it receives one every 50 ms until the cluster is closed.

    Attributes:
        incarnation, token: The holder's incarnation and fencing token.
    """

    def __init__(self, kind: Kind, resource: Resource) -> None:
        self.state = State()
        self._clock = SystemClock()
        self._watch = DueDeliveries()
        kinds = Kinds(lambda name: None)
        kinds.register(resource.kind, kind)
        definition = DefinitionBuilder(kinds).definition(resource)
        self._apply(Form("held", (Voter("a", "replica-a", "a.example:7000"),), LEASE_TTL_MS))
        self._apply(Join("a", "boot", 0, LEASE_TTL_MS, protocol=PROTOCOL))
        self._apply(RaiseProtocol(PROTOCOL))
        self._apply(AddResources((definition,)))
        holder = self.state.assignments[resource.id, 0].holder
        assert holder is not None, "the only node must be the holder"
        self.incarnation, self.token = holder.incarnation, holder.token
        settings = AgentSettings(close_timeout_s=1.0, give_up_after=0, quarantine_s=60.0, checkpoint_interval_s=0.0)
        node = LocalNode("a", self, Lease(), Fence(), self._clock, random.Random(7), settings, self.incarnation)
        self._deliveries = Deliveries(node, self._watch)
        self._publishing = Publishing(self, SystemHost().new_id)
        self.access = EventStoreAccess(self._deliveries, self._publishing)
        self._tasks = [asyncio.create_task(self._deliveries.run())]
        self._tasks += [asyncio.create_task(self._publish(_topic(pattern))) for pattern in definition.topics[:1]]

    async def propose(self, command: Command, *, timeout: float) -> CommandResponse:
        # On a real node this takes some time, during which other tasks run.
        await asyncio.sleep(0)
        return self._apply(command)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _apply(self, command: Command) -> CommandResponse:
        outcome = apply(self.state, Request(command))
        for change in outcome.changes:
            self._watch.record(change, self._clock.now())
        if news := self._watch.news():
            self._deliveries.notify(news)
        return outcome.response

    async def _publish(self, topic: str) -> None:
        while True:
            await self._publishing.publish(topic, {}, event_id=None, by=None, timeout=1.0)
            await self._clock.sleep(INTERVAL_S)


class _AcceptsAll:
    async def propose(self, command: Command, *, timeout: float) -> CommandResponse:
        await asyncio.sleep(0)  # as on a node, or a handler that only publishes would block the event loop
        return Done(created=1)


def discarding_store() -> EventStoreAccess:
    """Return an event store that validates events as a node does, and then discards them. It has no deliveries."""
    return EventStoreAccess(cast("Deliveries", None), Publishing(_AcceptsAll(), partial(secrets.token_hex, 8)))


def _topic(pattern: str) -> str:
    """Return a topic that matches *pattern*."""
    words = ["any" if word == "*" else word for word in pattern.split(".") if word != "#"]
    return ".".join(words) or "any"
