"""
A node in its own process that executes commands, times them and replies.

    engine   engine and supervisor, wired as in `manager.lifecycle.node`: renews its lease but opens no resources
    manager  a complete `ResourceManager`, with a kind that opens immediately
    workers  many engines in one process, as non-voting nodes
"""

import asyncio
import itertools
import logging
import os
import queue
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from benchmarks.engine import loads
from benchmarks.engine.control import commands, reply
from benchmarks.engine.probe import Probe
from pydrm import Resource, ResourceManager
from pydrm.agent.budgets.shares import Shares
from pydrm.agent.events.due import DueDeliveries
from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.interface.kind import Kinds
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.agent.move_log import MoveLog
from pydrm.agent.supervisor import Supervisor
from pydrm.core.commands.request import Request
from pydrm.core.commands.resources import AddResources, RemoveResources
from pydrm.core.machine import Outcome, apply
from pydrm.core.state.records.assignments import AssignmentKey
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.nodes import Role
from pydrm.core.state.responses import Done
from pydrm.core.state.state import State
from pydrm.engine import Engine, EngineConfig, Mailbox, applier, definition_of
from pydrm.errors import DrmError, Unavailable

__all__ = ["RESOURCES_PER_COMMAND", "SMALL", "main"]

RESOURCES_PER_COMMAND = 500
TIMEOUT_S = 60.0

# Handled and deduplicated like any other request, including placement, but it changes nothing.
SMALL = RemoveResources(("nothing",))


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(_serve(commands()))


async def _serve(incoming: queue.Queue[dict[str, Any]]) -> None:
    settings = incoming.get()
    if settings.get("core") == "noop":
        # The applier looks it up here.
        assert applier.apply is apply  # type: ignore[attr-defined]
        applier.apply = _apply_nothing  # type: ignore[attr-defined]
    host = Probe(begun=settings.get("probe", False))
    node = _ROLES[settings["role"]](settings, host)
    await node.start()
    reply(time.monotonic())
    while True:
        command = await asyncio.to_thread(incoming.get)
        reply(await _do(command.pop("verb"), command, node, host))


async def _do(verb: str, arguments: dict[str, Any], node: Any, host: Probe) -> Any:
    match verb:
        case "watch":
            return host.begin()
        case "watched":
            return {**await host.end(), "repeats": node.repeats}
        case "leads":
            return node.leads()
        case "latency":
            return await loads.one_by_one(node.small, **arguments)
        case "commands":
            return await loads.flood(node.small, **arguments)
        case "adds":
            return await loads.flood(node.add_next, **arguments)
        case "resources":
            items = list(itertools.islice(node.items, arguments["count"]))
            return await loads.batches(node.add, items, RESOURCES_PER_COMMAND, arguments["window"])
        case "one":
            await node.small()
            return time.monotonic()
        case "add":
            return await node.add_one(arguments["id"])
        case "opened":
            return node.opened
        case unknown:
            raise AssertionError(unknown)


def _apply_nothing(state: State, request: Request) -> Outcome:
    """Make client requests cost the state machine nothing, to measure the ceiling; leases still work."""
    return apply(state, request) if request.id is None else Outcome(Done(), ())


def _names(node: str) -> Any:
    return (f"{node}-{os.getpid()}-{number}" for number in itertools.count())


class Client:
    """
    Makes requests, and retries those whose outcome is unknown.

    Attributes:
        repeats: The number of requests with an unknown outcome: the node had lost its lease meanwhile.
    """

    repeats = 0

    async def with_retries(self, request: Callable[[], Awaitable[object]]) -> None:
        while True:
            try:
                await request()
                return
            except Unavailable:
                self.repeats += 1


class EngineNode(Client):
    """A node without an agent. It is the supervisor's listener too, and ignores its calls."""

    def __init__(self, settings: dict[str, Any], host: Probe) -> None:
        self._name: str = settings["node"]
        self._joined = asyncio.Event()
        self.items = (definition_of(Resource(name, kind="instant")) for name in _names(self._name))
        address = settings["addresses"].get(self._name, "127.0.0.1:0")
        supervisor = Supervisor(
            self._name,
            Lease(),
            Fence(),
            lease_ttl_s=settings["lease_ttl_s"],
            even_after_s=0.0,
            stall_timeout_s=settings["lease_ttl_s"],
            address=address,
            role=Role(settings.get("votes", "voter")),
            app=Mailbox(asyncio.get_running_loop()),
            listener=self,
            kinds=Kinds(),
            on_failure=_die,
            clock=host.clock,
            new_nonce=host.new_id,
            deliveries=DueDeliveries(),
            shares=Shares(self._name),
            move_log=MoveLog(self._name),
        )
        config = EngineConfig(
            cluster="benchmark",
            node=self._name,
            bind=address,
            advertise=address,
            voters=settings["addresses"],
            data_dir=Path(settings["directory"]) if settings["directory"] else None,
            nonce=host.new_id(),
            role=settings.get("votes", "voter"),
        )
        self._engine = Engine(config, supervisor, host=host, on_failure=_die)

    async def start(self) -> None:
        await self._engine.start()
        await self._joined.wait()

    def leads(self) -> bool:
        return self._engine.status().leader == self._name

    async def small(self) -> None:
        await self.with_retries(lambda: self._engine.propose(SMALL, timeout=TIMEOUT_S))

    async def add(self, definitions: Sequence[Definition]) -> None:
        command = AddResources(tuple(definitions))
        await self.with_retries(lambda: self._engine.propose(command, timeout=TIMEOUT_S))

    async def add_next(self) -> None:
        await self.add([next(self.items)])

    def changed(self, keys: Sequence[AssignmentKey]) -> None:
        pass

    def joined(self, incarnation: int) -> None:
        self._joined.set()

    def fenced(self, reason: str) -> None:
        pass

    def unfenced(self) -> None:
        pass

    def settings_changed(self) -> None:
        pass


class WorkerNodes:
    """Non-voting nodes that keep their Raft logs in memory."""

    def __init__(self, settings: dict[str, Any], host: Probe) -> None:
        own = {"votes": "worker", "directory": ""}
        self._workers = [
            EngineNode({**settings, **own, "node": f"{settings['node']}{number}"}, Probe())
            for number in range(settings["count"])
        ]

    async def start(self) -> None:
        await asyncio.gather(*(worker.start() for worker in self._workers))


class ManagerNode(Client):
    """A complete node, which is also the handler of its kind."""

    def __init__(self, settings: dict[str, Any], host: Probe) -> None:
        self.opened: dict[str, float] = {}  # on time.monotonic(), which all processes of a host share
        self.items = (Resource(name, kind="instant") for name in _names(settings["node"]))
        self._name = settings["node"]
        self._manager = ResourceManager(
            cluster="benchmark",
            node=self._name,
            bind=settings["addresses"][self._name],
            peers=settings["addresses"],
            data_dir=settings["directory"],
            lease_ttl=settings["lease_ttl_s"],
            host=host,
        )
        self._manager.handler("instant", self)

    async def start(self) -> None:
        await self._manager.start()

    def leads(self) -> bool:
        return bool(self._manager.status()["leader"] == self._name)

    async def add(self, resources: Sequence[Resource]) -> None:
        await self.with_retries(lambda: self._manager.add(resources, timeout=TIMEOUT_S))

    async def add_one(self, id: str) -> tuple[float, float]:
        """Add a resource; return when the request was made, and when it was acknowledged."""
        resource = Resource(id, kind="instant")
        requested_s = time.monotonic()
        await self.add([resource])
        return requested_s, time.monotonic()

    def open(self, hold: Hold) -> None:
        self.opened[hold.resource.id] = time.monotonic()

    def close(self, hold: Hold) -> None:
        self.opened.pop(hold.resource.id, None)


_ROLES: dict[str, Any] = {"engine": EngineNode, "manager": ManagerNode, "workers": WorkerNodes}


def _die(error: DrmError) -> None:
    print(error, file=sys.stderr, flush=True)
    os._exit(1)
