"""
`SimListing`: a list at a third party that changes over time, and the kind of source that fetches it.

The listing notes for `ListJudge` which entries it had when. It can also return wrong lists (`LIES`), which a source has
to recognise.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, cast

import attrs

from pydrm.agent.handles.hold import Hold
from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.reader import FieldReader
from pydrm.sources.fetching import Api, FetchedList, FetchFailed
from pydrm.sources.options import SourceOptions
from pydrm.testing.simulation.third_party import Connection, SimThirdParty

__all__ = ["LIES", "PASSING", "REMOVED", "STABLE", "TAKEN", "SimListing", "SimOrigin"]

# Entries that are always in the list, so there is never a reason to remove one.
STABLE = tuple(f"stable{number}" for number in range(14))
# Entries that come and go. They are few, so that a correct list never removes half of all entries.
PASSING = tuple(f"passing{number}" for number in range(6))
# Entries that the app may add as well, and entries that it may remove although they are in the list.
TAKEN = (*STABLE[-4:-2], PASSING[-1])
REMOVED = STABLE[-2:]

_SHORT = STABLE[:4]
LIES = ("short", "empty", "garbled", "nameless")

_WAY_S = 0.004


class SimListing:
    """
    Attributes:
        down: Every request fails.
        late_s: The longest time that an answer takes. It has the list as it was at the time of the request.
        lies: One of `LIES`, or "" for a correct list.
        serial: Grows with each change.
        served: The newest serial that a request was answered with.
        past: For each entry the serials at which it changed, and whether the entry was in the list from then on.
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
        """Add, change or remove one entry; return its id, and whether the list has it now."""
        id = self._random.choice([*STABLE, *PASSING, *PASSING])
        there = id in STABLE or not self.past[id][-1][1] or self._random.random() < 0.3
        self.serial += 1
        self.past[id].append((self.serial, there))
        self._trace(f"the list {'has a new' if there else 'has no'} {id} from {self.serial} on")
        return id, there

    def now(self) -> dict[str, int]:
        """Return the entries that the list has, each with the serial of its last change."""
        return {id: past[-1][0] for id, past in self.past.items() if past[-1][1]}

    async def ask(self, known: object) -> tuple[int, Sequence[Any]] | None:
        """Return the serial and the list, or None if *known* is still the newest serial. Raises FetchFailed."""
        await asyncio.sleep(_WAY_S * self._random.random())
        if self.down:
            raise FetchFailed("the list is down")
        answer = None if known == self.serial and not self.lies else (self.serial, self._told())
        if answer is not None:
            self.served = self.serial
        await asyncio.sleep(_WAY_S * self._random.random() + self.late_s * self._random.random())
        return answer

    def _told(self) -> list[dict[str, Json]]:
        entries: dict[str, dict[str, Json]] = {id: {"id": id, "version": since} for id, since in self.now().items()}
        match self.lies:
            case "short":
                return [entries[id] for id in _SHORT]
            case "empty":
                return []
            case "garbled":
                entries[self._random.choice(STABLE)]["kind"] = "a kind that nobody has"
            case "nameless":
                return [*(entries[id] for id in _SHORT), {"name": "one that has no id"}]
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
        read.refuse_others()
        return options

    def fetcher(self, hold: Hold) -> _SimFetcher:
        return _SimFetcher(self, hold)


class _SimFetcher:
    def __init__(self, origin: SimOrigin, hold: Hold) -> None:
        self._origin = origin
        self._hold = hold
        self._connection: Connection | None = None

    async def open(self, api: Api) -> None:
        origin, hold = self._origin, self._hold
        await self.close()
        self._connection = origin.third_party.make_connection(origin.host, hold.resource.id, hold.token)
        # A hold needs only `shutdown` and `fileno` of a socket, and the connection has both.
        hold.guard(cast(Any, self._connection))
        try:
            await self._connection.connect()
        except ConnectionError as error:
            raise FetchFailed(str(error)) from None

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:
        assert self._connection is not None, "open comes first"
        if self._connection.open and self._hold.valid:
            self._connection.act()
        answer = await self._origin.listing.ask(known.get("serial"))
        if answer is None:
            return None
        serial, entries = answer
        return FetchedList([*entries], {} if self._origin.listing.lies else {"serial": serial})

    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
