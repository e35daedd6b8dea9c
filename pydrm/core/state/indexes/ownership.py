"""
`Ownership`: an index of the resources owned by each source, derived from the records.

A source's resources are ordered by revision, which comes from a single counter. When the source is removed, a replica
restored from a snapshot therefore removes them in the same order as one that replayed the log.
"""

from pydrm.core.state.records.definitions import Record
from pydrm.core.state.records.tables import RecordTable
from pydrm.core.tables.queue import Queue


class Ownership:
    """
    The resources of each source.

    Attributes:
        by_source: For each source that owns resources, their ids, by revision.
        gone: The owners in `by_source` that were removed or are no longer sources.
    """

    def __init__(self) -> None:
        self.by_source: dict[str, Queue[str]] = {}
        self.gone: dict[str, None] = {}

    def owned_by(self, source: str) -> list[str]:
        """Return the ids of the resources that *source* owns. Thread-safe."""
        queue = self.by_source.get(source)
        return queue.copy() if queue is not None else []

    def count(self, source: str) -> int:
        """Return the number of resources that *source* owns. Thread-safe."""
        queue = self.by_source.get(source)
        return len(queue) if queue is not None else 0

    def update(self, old: Record | None, new: Record | None) -> None:
        """Update the index for a record that changed from *old* to *new*. None means it doesn't exist."""
        left = (old.owner, old.revision) if old is not None and old.owner else None
        taken = (new.owner, new.revision) if new is not None and new.owner else None
        if left is not None and left != taken:
            self._drop(*left)
        if taken is not None and new is not None and left != taken:
            queue = self.by_source.get(taken[0])
            if queue is None:
                queue = self.by_source[taken[0]] = Queue()
            queue.put(taken[1], new.definition.id)
        if old is not None and old.definition.is_source and not (new is not None and new.definition.is_source):
            if old.definition.id in self.by_source:
                self.gone[old.definition.id] = None
        elif new is not None and new.definition.is_source:
            self.gone.pop(new.definition.id, None)

    def restored(self, records: RecordTable) -> None:
        """Compute `gone` after all *records* have been passed to `update`, in any order."""
        for source in self.by_source:
            self.check_owner(source, records)

    def check_owner(self, source: str, records: RecordTable) -> None:
        """
        Add *source*, which owns a resource, to `gone` if it belongs there.

        `update` overlooks a removed source whose last resource gets a new revision, or that regains one because a
        pending definition is withdrawn. Before protocol 10, only a replica that loads a snapshot notices those.
        """
        record = records.get(source)
        if record is None or not record.definition.is_source:
            self.gone[source] = None

    def queues(self) -> list[Queue[str]]:
        return list(self.by_source.values())

    def _drop(self, source: str, revision: int) -> None:
        self.by_source[source].drop(revision)
        if not self.by_source[source]:
            del self.by_source[source]
            self.gone.pop(source, None)

    def __repr__(self) -> str:
        return f"Ownership({self.by_source}, gone={list(self.gone)})"
