"""
`StreamPosition`: how far each stream of a resource has been read, saved in the checkpoint. Pure.

For each stream the position has the id of the last entry that was read, and its number: how many entries had ever been
added up to it. The server counts them too (`entries-added`, since Redis 7). Together they tell how many entries the
server removed (by MAXLEN) before they were read.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from pydrm.core.state.records.resource import Json

# Lower than the id of any entry.
NONE = "0-0"

# A server that syncs its disk each second, or a replica that is promoted, may lack the entries of a second or more.
LOST_S = 60.0
# The same as a part of all entries, for a stream that rarely gets one.
LOST_PART = 0.01


@attrs.frozen
class Mark:
    """
    Attributes:
        id: The id of the last entry that was read.
        number: Its number; 0 if that is unknown.
    """

    id: str
    number: int


@attrs.frozen
class StreamInfo:
    """
    The reply to XINFO STREAM.

    Attributes:
        first: The id of the oldest entry; "" if the stream is empty.
        last: The highest id that an entry ever had.
        length: The number of entries now.
        added: How many entries were ever added; 0 if the server does not count them.
    """

    first: str
    last: str
    length: int
    added: int

    @classmethod
    def of(cls, reply: list[Any] | None) -> StreamInfo:
        """Read *reply*, a list of names and values. If it is None, the stream does not exist, and counts as empty."""
        if reply is None:
            return cls("", NONE, 0, 0)
        values = {reply[at].decode(): reply[at + 1] for at in range(0, len(reply), 2)}
        first = values.get("first-entry")
        return cls(
            first=first[0].decode() if first else "",
            last=values["last-generated-id"].decode(),
            length=values["length"],
            added=values.get("entries-added", 0),
        )

    @property
    def gone(self) -> int:
        """How many entries were removed; 0 if the server does not count."""
        return max(self.added - self.length, 0)

    def mark(self, start: str) -> Mark:
        """Return where to begin: with "$" after the last entry, with "0" before the oldest, with an id after that."""
        if start == "$":
            return Mark(self.last, self.added)
        if start == "0":
            return Mark(NONE, self.gone)
        return Mark(start, 0)

    def cut_off(self, mark: Mark) -> int:
        """
        Return how many entries after *mark* were removed; -1 if some were, but the number is unknown.

        Entries that were deleted one by one (XDEL) count too.
        """
        if not _before(mark.id, self.last) or (self.first and not _before(mark.id, self.first)):
            return 0
        if not self.added:
            return 0 if mark.id == NONE else -1
        if not mark.number and mark.id != NONE:
            return -1
        return max(self.gone - mark.number, 0)

    def is_another(self, mark: Mark) -> bool:
        """Whether the stream was replaced since *mark*: its highest id is lower."""
        return _before(self.last, mark.id)

    def lacks_newest(self, mark: Mark) -> bool:
        """
        Whether a stream that ends before *mark* is still the same, without its newest entries, as after a crash.

        Then all entries that it has were read.
        """
        lost = mark.number - self.added
        if not self.first or (mark.number and self.added and lost <= 0):
            # With as many entries as were read, some of them are new.
            return False
        lost_s = (_order(mark.id)[0] - _order(self.last)[0]) / 1000
        return lost_s <= LOST_S or (self.added > 0 and 0 < lost <= mark.number * LOST_PART)


@attrs.frozen
class StreamPosition:
    """
    Attributes:
        definition: The digest of the definition; see `_StreamPlan.digest`.
        marks: How far each stream was read, by its name.
    """

    definition: str
    marks: Mapping[str, Mark]

    @classmethod
    def read(cls, checkpoint: Any, definition: str) -> StreamPosition:
        """Return the position in *checkpoint*, without marks if it is of another definition or malformed."""
        if not isinstance(checkpoint, Mapping) or checkpoint.get("definition") != definition:
            return cls(definition, {})
        marks = {}
        found = checkpoint.get("marks")
        for stream, mark in found.items() if isinstance(found, Mapping) else ():
            match mark:
                case [str(id), int(number)] if is_entry_id(id):
                    marks[stream] = Mark(id, number)
        return cls(definition, marks)

    def to_json(self) -> dict[str, Json]:
        return {
            "definition": self.definition,
            "marks": {stream: [mark.id, mark.number] for stream, mark in self.marks.items()},
        }


def is_entry_id(value: str) -> bool:
    """Whether *value* has the form of an id, such as "1700000000000-0"."""
    milliseconds, dash, number = value.partition("-")
    return bool(dash) and all(part.isascii() and part.isdigit() and len(part) <= 20 for part in (milliseconds, number))


def _before(one: str, other: str) -> bool:
    """Whether id *one* is lower than id *other*."""
    return _order(one) < _order(other)


def _order(id: str) -> tuple[int, int]:
    milliseconds, _, number = id.partition("-")
    return int(milliseconds), int(number)
