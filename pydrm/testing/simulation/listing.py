"""
A simulated third-party list that changes over time, and the source kind that fetches it.

The list records the history of its entries for `ListJudge`. It can also return faulty responses (`LIES`), which a
source must detect.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, cast

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import Temporary
from pydrm.handlers.fields.reader import FieldReader
from pydrm.sources.fetching import Api, FetchedList
from pydrm.sources.options import SourceOptions
from pydrm.testing.simulation.third_party import Connection, SimThirdParty

__all__ = ["LIES", "PASSING", "REMOVED", "STABLE", "TAKEN", "SimListing", "SimOrigin"]

# Entries that are always in the list, so there is never a reason to remove one.
STABLE = tuple(f"stable{number}" for number in range(14))
# Entries that come and go. There are few, so that a correct list never removes half of all entries.
PASSING = tuple(f"passing{number}" for number in range(6))
# Entries that the app may also add, and entries that it may remove although they are in the list.
TAKEN = (*STABLE[-4:-2], PASSING[-1])
REMOVED = STABLE[-2:]

_SHORT = STABLE[:4]
LIES = ("short", "empty", "garbled", "nameless")

_LATENCY_S = 0.004


class SimListing:
    """
    A simulated list of resources, with fault injection.

    Attributes:
        down: Every request fails.
        late_s: The maximum response delay. A response contains the list as it was at the time of the request.
        lies: One of `LIES`, or "" for a correct list.
        serial: Incremented on each change.
        served: The highest serial sent in a response.
        past: For each entry, the serials at which it changed and whether it was in the list afterwards.
    """

    def __init__(self, trace: Callable[[str], None], random: Random) -> None:
        self.down = False
        self.late_s = 0.0
        self.lies = ""
        self.serial = self.served = 0
        self.past: dict[str, list[tuple[int, bool]]] = {id: [(0, True)] for id in STABLE}
        self.past |= {id: [(0, False)] for id in PASSING}
        self._trace = trace
        self._random = random

    def works(self) -> None:
        self.down, self.late_s, self.lies = False, 0.0, ""

    def change(self) -> tuple[str, bool]:
        """Add, change or remove one entry. Return its id and whether it is now in the list."""
        id = self._random.choice([*STABLE, *PASSING, *PASSING])
        there = id in STABLE or not self.past[id][-1][1] or self._random.random() < 0.3
        self.serial += 1
        self.past[id].append((self.serial, there))
        self._trace(f"list {self.serial} {'updates' if there else 'removes'} {id}")
        return id, there

    def now(self) -> dict[str, int]:
        """Return the current entries, each with the serial of its last change."""
        return {id: past[-1][0] for id, past in self.past.items() if past[-1][1]}

    async def ask(self, known: object) -> tuple[int, Sequence[Any]] | None:
        """Return the serial and the list, or None if *known* is the current serial. May raise Temporary."""
        await asyncio.sleep(_LATENCY_S * self._random.random())
        if self.down:
            raise Temporary("the list is down")
        response = None if known == self.serial and not self.lies else (self.serial, self._served_entries())
        if response is not None:
            self.served = self.serial
        await asyncio.sleep(_LATENCY_S * self._random.random() + self.late_s * self._random.random())
        return response

    def _served_entries(self) -> list[dict[str, Json]]:
        entries: dict[str, dict[str, Json]] = {id: {"id": id, "version": since} for id, since in self.now().items()}
        match self.lies:
            case "short":
                return [entries[id] for id in _SHORT]
            case "empty":
                return []
            case "garbled":
                entries[self._random.choice(STABLE)]["kind"] = "an unknown kind"
            case "nameless":
                return [*(entries[id] for id in _SHORT), {"name": "an entry without an id"}]
        return [*entries.values()]


@attrs.define
class SimOrigin:
    """The `Origin` for one host. An open fetcher is connected to the third party, like any holder."""

    listing: SimListing
    third_party: SimThirdParty
    host: Any

    def check(self, resource: Resource) -> SourceOptions:
        read = FieldReader(resource)
        options = SourceOptions.read(read, poll_s=0.3)
        read.reject_unknown()
        return options

    def fetcher(self, context: HoldContext) -> _SimFetcher:
        return _SimFetcher(self, context)


class _SimFetcher:
    def __init__(self, origin: SimOrigin, context: HoldContext) -> None:
        self._origin = origin
        self._context = context
        self._connection: Connection | None = None

    async def open(self, api: Api) -> None:
        origin, context = self._origin, self._context
        await self.close()
        self._connection = origin.third_party.make_connection(origin.host, context.resource.id, context.token)
        # A hold needs only `shutdown` and `fileno` of a socket, and the connection has both.
        context.lease.guard(cast(Any, self._connection))
        try:
            await self._connection.connect()
        except ConnectionError as error:
            raise Temporary(str(error)) from None

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:
        assert self._connection is not None, "open() must be called first"
        if self._connection.open and self._context.lease.valid:
            self._connection.act()
        response = await self._origin.listing.ask(known.get("serial"))
        if response is None:
            return None
        serial, entries = response
        return FetchedList([*entries], {} if self._origin.listing.lies else {"serial": serial})

    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
