"""The sharded tables for up to a million records: `RecordTable`, `AssignmentTable` and `CheckpointTable`."""

from __future__ import annotations

from binascii import crc32
from typing import TypeVar

from pydrm.core.state.records.assignments import Assignment, AssignmentKey
from pydrm.core.state.records.checkpoints import Checkpoint
from pydrm.core.state.records.definitions import Record
from pydrm.core.tables.sharded_table import SHARDS, ShardedTable


class RecordTable(ShardedTable[str, Record]):
    """Records by the resource's id."""

    __slots__ = ()

    def _where(self, key: str) -> tuple[int, str]:
        return crc32(key.encode("utf-8", "replace")) % SHARDS, key

    def _key(self, name: str, record: Record) -> str:
        return name


S = TypeVar("S", Assignment, Checkpoint)


class _SlotTable(ShardedTable[AssignmentKey, S]):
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
