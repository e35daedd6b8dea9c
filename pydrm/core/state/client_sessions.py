"""
`Sessions`: the answers that are kept, so that a repeated request takes effect once.

A client is one incarnation of one node. It numbers its requests, and each names the lowest number that the client still
waits for (its floor), as in RIFL (Lee et al., SOSP 2015). Answers below the floor are forgotten and requests below it
are refused, so a late duplicate changes nothing and the table stays small. A session ends with its incarnation, whose
requests are refused for ever after.
"""

from __future__ import annotations

import msgspec

from pydrm.core.state.answers import Answer
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.tables.table import GroupedTable, ShortTable


class Floor(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The lowest sequence number that a client still waits for."""

    client: Incarnation
    floor: int

    def parts(self) -> tuple[object, ...]:
        return (self.client, self.floor)


class Remembered(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The answer to one request, kept in case that the client repeats it."""

    client: Incarnation
    sequence: int
    answer: Answer

    def parts(self) -> tuple[object, ...]:
        return (self.client, self.sequence, self.answer.parts())


class _Answers(GroupedTable[Incarnation, int, Remembered]):
    __slots__ = ()

    def share(self) -> list[list[Remembered]]:
        # In one piece, because a picture is read from its last piece on: snapshots have the oldest client first.
        return [self.values()]


class Sessions:
    """
    The floors and answers of all clients.

    Attributes:
        floors: By client.
        answers: By client, then by the request's sequence.
    """

    def __init__(self) -> None:
        self.floors: ShortTable[Incarnation, Floor] = ShortTable()
        self.answers = _Answers(ShortTable)

    @property
    def digest(self) -> tuple[int, int]:
        return (self.floors.digest, self.answers.digest)

    def clients(self) -> list[Incarnation]:
        return sorted(set(self.floors) | set(self.answers.groups))

    def floor(self, client: Incarnation) -> int:
        entry = self.floors.get(client)
        return entry.floor if entry else 0

    def answer(self, client: Incarnation, sequence: int) -> Answer | None:
        """The answer to a request that took effect; None if it has not, or the answer is forgotten."""
        remembered = self.answers.get(client, sequence)
        return remembered.answer if remembered else None

    def remember(self, client: Incarnation, sequence: int, answer: Answer) -> None:
        self.answers.put(client, sequence, Remembered(client, sequence, answer))

    def forget_below(self, client: Incarnation, floor: int) -> None:
        answers = self.answers.groups.get(client)
        if answers is not None:
            # Whichever is shorter: a floor usually rises by a few, but one huge step must not stop the world.
            step = range(self.floor(client), floor)
            for sequence in step if len(step) <= len(answers) else [n for n in answers if n < floor]:
                self.answers.drop(client, sequence)
        self.floors.put(client, Floor(client, floor))

    def end(self, client: Incarnation) -> None:
        self.floors.drop(client)
        self.answers.drop_group(client)
