"""The tables with a record for each resource. All but `KeptTable` are sharded, for up to a million records."""

from binascii import crc32

from pydrm.core.state.records.assignments import Assignment, AssignmentKey
from pydrm.core.state.records.checkpoints import Checkpoint, KeptCheckpoint
from pydrm.core.state.records.definitions import Record
from pydrm.core.tables.queue import Queue
from pydrm.core.tables.sharded_table import SHARDS, ShardedTable
from pydrm.core.tables.table import Table


class RecordTable(ShardedTable[str, Record]):
    """Records by the resource's id."""

    __slots__ = ()

    def _where(self, key: str) -> tuple[int, str]:
        return crc32(key.encode("utf-8", "replace")) % SHARDS, key

    def _key(self, name: str, record: Record) -> str:
        return name


class _SlotTable[S: (Assignment, Checkpoint)](ShardedTable[AssignmentKey, S]):
    """Records by (resource id, slot)."""

    __slots__ = ()

    def _where(self, key: AssignmentKey) -> tuple[int, str]:
        name, slot = key
        return slot * SHARDS + crc32(name.encode("utf-8", "replace")) % SHARDS, name

    def _key(self, name: str, record: S) -> AssignmentKey:
        return (name, record.slot)


class AssignmentTable(_SlotTable[Assignment]):
    __slots__ = ()


class CheckpointTable(_SlotTable[Checkpoint]):
    __slots__ = ()


class KeptTable(Table[str, KeptCheckpoint]):
    """
    Kept checkpoints by the resource's id.

    Attributes:
        by_duration: For each duration, the records by number. That is the order in which they expire.
        value_bytes: The size of all checkpoint values.
    """

    __slots__ = ("by_duration", "value_bytes")

    def __init__(self) -> None:
        super().__init__()
        self.by_duration: dict[int, Queue[KeptCheckpoint]] = {}
        self.value_bytes = 0

    def put(self, key: str, record: KeptCheckpoint) -> KeptCheckpoint | None:
        old = self.get(key)
        # Replacing a record in place keeps its queue sorted.
        if old is not None and old.number != record.number:
            self.drop(key)
        replaced = super().put(key, record)
        self.by_duration.setdefault(record.duration_s, Queue()).put(record.number, record)
        self.value_bytes += record.value_bytes - (replaced.value_bytes if replaced is not None else 0)
        return old

    def drop(self, key: str) -> KeptCheckpoint | None:
        old = super().drop(key)
        if old is not None:
            self.value_bytes -= old.value_bytes
            self.by_duration[old.duration_s].drop(old.number)
            if not self.by_duration[old.duration_s]:
                del self.by_duration[old.duration_s]
        return old
