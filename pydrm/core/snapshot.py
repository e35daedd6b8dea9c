"""
`StateSnapshot`: a whole `State` at one moment, in values that can be written down.

Taking one copies next to nothing, because records are frozen and the large tables share their dicts with it. The state
goes on meanwhile, and another thread has time to write the picture to a file. `Restoring` makes a state of it again.
The index is not in it, because it follows from the records. The digests are, so that restoring need not hash each
record.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice

import msgspec
from msgspec import Struct

from pydrm.core.sections import Section
from pydrm.core.state.changes import Marks
from pydrm.core.state.records.events import Event
from pydrm.core.state.records.rebalancing import Evenness, Impairment
from pydrm.core.state.records.settings import Settings
from pydrm.core.state.state import State
from pydrm.core.tables.sharded_table import ShardedTable

CHUNK_ITEMS = 1000
_CHUNK_BYTES = 256 * 1024

# A head names the digest of the published ids before that of the remains, though their records come after those. No
# reader minds; it keeps the bytes of snapshots as they were.
_DIGESTS: list[Section] = [section for section in Section if section is not Section.CLEANUPS]
_DIGESTS.insert(_DIGESTS.index(Section.PUBLISHED) + 1, Section.CLEANUPS)

# An older node cannot read the name of a section that it does not know. So these are not named before protocol 2.
_SINCE_2 = (Section.HISTORY, Section.CORDONS, Section.TRAITS)


class Head(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The single values of a state, and the size and digest of each section.

    Attributes:
        clocks, marks, lost_lease_ms, evenness: As in `State`.
        per_node, impairments: As in `State`.
        was_older: As in `TraitsTable`.
        counts: The number of records in each section.
        digests: The digest of each section. `State.digest` is made of these and of the rest of the head.
    """

    settings: Settings | None
    next_number: int
    next_incarnation: int
    counts: dict[Section, int]
    digests: dict[Section, bytes]
    clocks: dict[str, int] = {}
    marks: Marks = ()
    lost_lease_ms: int = 0
    evenness: Evenness | None = None
    was_older: bool = False
    per_node: dict[str, int] = {}
    impairments: dict[str, Impairment] = {}


class StateSnapshot:
    """
    A state at one moment; `take` makes it.

    Attributes:
        head: The single values of the state.
    """

    def __init__(self, head: Head, pieces: dict[Section, list[Iterable[Struct]]]) -> None:
        self.head = head
        self._pieces = pieces

    def chunks(self, section: Section) -> Iterator[tuple[Struct, ...]]:
        """
        The records of one section, `CHUNK_ITEMS` at a time. Can be read once, on any thread.

        The picture drops each piece as it is read. So records that the state has replaced since are freed piece by
        piece, not all at the end.
        """
        pieces = self._pieces.pop(section, [])
        items = chain.from_iterable(pieces.pop() for _ in range(len(pieces)))
        # Events are cut by size too: a payload may be large.
        chunks = _by_size(items) if section is Section.EVENTS else iter(lambda: tuple(islice(items, CHUNK_ITEMS)), ())
        yield from chunks


def take(state: State) -> StateSnapshot:
    """Take a picture of the state as it is now. Call it on the thread that writes the state."""
    sections = [section for section in Section if section not in _SINCE_2 or state.history.is_kept]
    tables = {section: section.table(state) for section in sections}
    head = Head(
        state.settings,
        state.next_number,
        state.next_incarnation,
        counts={section: len(table) for section, table in tables.items()},
        digests={section: tables[section].digest.to_bytes(16, "big") for section in _DIGESTS if section in tables},
        clocks=dict(state.clocks),
        marks=state.marks,
        lost_lease_ms=state.lost_lease_ms,
        evenness=state.evenness if state.evenness != Evenness() else None,
        was_older=state.traits.was_older,
        per_node=dict(state.per_node),
        impairments=state.impairments,
    )
    return StateSnapshot(head, {section: list(table.share()) for section, table in tables.items()})


def _by_size(items: Iterator[Struct]) -> Iterator[tuple[Struct, ...]]:
    chunk: list[Struct] = []
    size = 0
    for item in items:
        assert isinstance(item, Event)
        chunk.append(item)
        size += len(item.payload)
        if size >= _CHUNK_BYTES or len(chunk) == CHUNK_ITEMS:
            yield tuple(chunk)
            chunk, size = [], 0
    if chunk:
        yield tuple(chunk)


class Restoring:
    """
    Pass the chunks of all sections to `add`, in their order, then exhaust `finish`; then read `state`.

    The data must have passed its checksum. The digests of the largest tables are taken from the head instead of hashing
    each record, and only data that no valid snapshot contains is rejected; `invariants.verify` finds the rest.

    Other work may run between two calls of `add` and between two steps of `finish`. The records given belong to the
    state from then on: where they have equal strings and numbers, it makes them share one object.

    Raises:
        ValueError: from `add` and `finish`; the message names the fault. Then drop this object.
    """

    def __init__(self, head: Head) -> None:
        self._head = head
        self._state = State()
        self._state.set_settings(head.settings)
        self._state.clocks = dict(head.clocks)
        self._state.marks = head.marks
        self._state.lost_lease_ms = head.lost_lease_ms
        self._state.evenness = head.evenness or Evenness()
        self._state.per_node = dict(head.per_node)
        self._state.impairments = dict(head.impairments)
        self._state.traits.was_older = head.was_older
        self._state.next_number = head.next_number
        self._state.next_incarnation = head.next_incarnation
        self._counts: Counter[Section] = Counter()
        self._finished = False

    @property
    def state(self) -> State:
        assert self._finished, "finish() was not exhausted"
        return self._state

    def add(self, section: Section, records: Sequence[Struct]) -> None:
        """Add some records of *section*; `CHUNK_ITEMS` at a time take a few milliseconds."""
        section.load(self._state, records)
        self._counts[section] += len(records)

    def finish(self) -> Iterator[None]:
        """Check that the state is whole, and derive its index and counts from the records; in steps."""
        for section in Section:
            if self._counts[section] != self._head.counts.get(section, 0):
                raise ValueError(
                    f"{self._counts[section]} {section.value} were read, "
                    f"there should be {self._head.counts.get(section, 0)}"
                )
        self._state.ownership.restored(self._state.records)
        for queue in self._state.queues():
            for _ in queue.sort():
                yield
        index = self._state.index
        for incarnation in index.handles:
            if not self._state.is_current(incarnation):
                index.ended(incarnation)
        self._state.ledger.restored()
        for section in Section:
            table = section.table(self._state)
            digest = int.from_bytes(self._head.digests.get(section, b""), "big")
            if isinstance(table, ShardedTable):
                table.digest = digest
            elif table.digest != digest:
                raise ValueError(f"the {section.value} are not those that were written")
        self._finished = True
