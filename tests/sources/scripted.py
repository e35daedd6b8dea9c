"""A source with scripted results, in a cluster of agents."""

import asyncio
import random
from collections.abc import Mapping, Sequence
from typing import Any

from pydrm import Resource
from pydrm.agent.handles.interface.kind import Kinds
from pydrm.core.codec import resource_of
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import AddResources
from pydrm.core.state.records.resource import Json
from pydrm.core.state.responses import CommandResponse
from pydrm.core.state.state import State
from pydrm.engine import definition_of
from pydrm.errors import Unavailable
from pydrm.handlers.fields.reader import FieldReader
from pydrm.manager.definitions import DefinitionBuilder
from pydrm.sources.fetching import Api, FetchedList, Fetcher
from pydrm.sources.options import SourceOptions
from pydrm.sources.sync import SourceKind
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.core.build import Cluster, current_cluster
from tests.sources.build import entry


class Idle:
    def validate(self, resource: Resource) -> None: ...

    async def run(self, hold: object) -> None: ...


class Reach:
    """
    The cluster as a source sees it.

    Attributes:
        proposed: The commands that were applied.
        down: Whether quorum is lost.
        down_after: The number of proposals until quorum is lost; None: whenever `down` is set.
    """

    def __init__(self, machine: Cluster) -> None:
        self._machine = machine
        self.proposed: list[Command] = []
        self.down = False
        self.down_after: int | None = None

    @property
    def state(self) -> State:
        return self._machine.state

    async def propose(self, command: Command, *, timeout: float) -> CommandResponse:
        await asyncio.sleep(0)
        if self.down:
            raise Unavailable("no majority answered")
        self.proposed.append(command)
        if self.down_after is not None:
            self.down_after -= 1
            self.down = self.down_after == 0
        return self._machine.do(command)


class Scripted:
    """
    An origin that is also its fetcher. Each fetch returns the next of the given results; the last is repeated.

    Attributes:
        newest: The list that the last fetch has returned.
    """

    def __init__(self, *answers: Sequence[Any] | Exception) -> None:
        self.newest: list[Any] = []
        self.answers = [*answers]
        self.fetched = 0

    def check(self, resource: Resource) -> SourceOptions:
        return SourceOptions.read(FieldReader(resource), poll_s=0.01)

    def fetcher(self, context: object) -> Fetcher:
        return self

    async def open(self, api: Api) -> None: ...

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList:
        self.fetched += 1
        response = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if isinstance(response, Exception):
            raise response
        self.newest = [*response]
        return FetchedList(self.newest)

    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None: ...


def feed(**fields: Any) -> Resource:
    return Resource("feed", kind="source.x", **fields)


def fed(*answers: Sequence[Any] | Exception, **fields: Any) -> tuple[Cluster, Reach, Scripted, Held]:
    """Return a source held by node a in a cluster of two, on the running loop."""
    machine = current_cluster("a", "b", checked=False)
    resource = feed(**fields)
    machine.do(AddResources((definition_of(resource),)))
    reach, script = Reach(machine), Scripted(*answers)
    return machine, reach, script, Held(kind(script, reach), resource, token=machine.token("feed"))


def kind(origin: Any, reach: Reach) -> SourceKind:
    kinds = Kinds()
    kinds.register("idle", Idle())
    return SourceKind(origin, DefinitionBuilder(kinds), lambda: reach, clock=SystemClock(), random=random.Random(7))


def there(machine: Cluster) -> list[str]:
    return sorted(machine.state.ownership.owned_by("feed"))


def under_management(machine: Cluster, id: str) -> dict[str, Any]:
    return resource_of(machine.state.records[id].definition).to_dict()


def entries(*ids: str) -> list[dict[str, Any]]:
    return [entry(id) for id in ids]
