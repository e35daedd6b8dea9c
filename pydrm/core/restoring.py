"""
`Restoring`: makes a `State` of a picture, in steps that each take milliseconds.

It is for bytes whose checksum was right. So it takes the digests of the largest tables from the head instead of hashing
each record, and refuses only what no picture has; `invariants.verify` finds the rest.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from msgspec import Struct

from pydrm.core.sections import Section
from pydrm.core.snapshot import Head
from pydrm.core.state.records.rebalancing import Evenness
from pydrm.core.state.state import State
from pydrm.core.tables.sharded_table import ShardedTable


class Restoring:
    """
    Pass the chunks of all sections to `add`, in their order, then exhaust `finish`; then read `state`.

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
