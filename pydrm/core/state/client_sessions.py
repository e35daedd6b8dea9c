"""
`Sessions`: cached command results that make retried requests idempotent.

A client is one incarnation of one node. It numbers its requests, and each request carries the lowest number that the
client is still waiting for (its floor), as in RIFL (Lee et al., SOSP 2015). Results below the floor are discarded and
requests below it are rejected, so late duplicates have no effect and the table stays small. A session ends with its
incarnation, whose requests are rejected from then on.
"""

import msgspec

from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.responses import CommandResponse
from pydrm.core.tables.table import GroupedTable, ShortTable


class Floor(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The lowest sequence number that a client still waits for."""

    client: Incarnation
    floor: int

    def parts(self) -> tuple[object, ...]:
        return (self.client, self.floor)


class Remembered(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The result of one request, cached in case the client retries it."""

    client: Incarnation
    sequence: int
    response: CommandResponse

    def parts(self) -> tuple[object, ...]:
        return (self.client, self.sequence, self.response.parts())


class _Responses(GroupedTable[Incarnation, int, Remembered]):
    __slots__ = ()

    def share(self) -> list[list[Remembered]]:
        # Return a single piece: snapshots read pieces in reverse, and must list the oldest client first.
        return [self.values()]


class Sessions:
    """
    The floors and cached results of all clients.

    Attributes:
        floors: By client.
        responses: By client, then by the request's sequence.
    """

    def __init__(self) -> None:
        self.floors: ShortTable[Incarnation, Floor] = ShortTable()
        self.responses = _Responses(ShortTable)

    @property
    def digest(self) -> tuple[int, int]:
        return (self.floors.digest, self.responses.digest)

    def clients(self) -> list[Incarnation]:
        return sorted(set(self.floors) | set(self.responses.groups))

    def floor(self, client: Incarnation) -> int:
        entry = self.floors.get(client)
        return entry.floor if entry else 0

    def response_to(self, client: Incarnation, sequence: int) -> CommandResponse | None:
        """Return the cached result of a request, or None if it was not applied or the result was discarded."""
        remembered = self.responses.get(client, sequence)
        return remembered.response if remembered else None

    def remember(self, client: Incarnation, sequence: int, response: CommandResponse) -> None:
        self.responses.put(client, sequence, Remembered(client, sequence, response))

    def forget_below(self, client: Incarnation, floor: int) -> None:
        responses = self.responses.groups.get(client)
        if responses is not None:
            # Iterate over whichever is shorter: a floor usually rises a little, but a huge jump must not block.
            step = range(self.floor(client), floor)
            for sequence in step if len(step) <= len(responses) else [n for n in responses if n < floor]:
                self.responses.drop(client, sequence)
        self.floors.put(client, Floor(client, floor))

    def end(self, client: Incarnation) -> None:
        self.floors.drop(client)
        self.responses.drop_group(client)
