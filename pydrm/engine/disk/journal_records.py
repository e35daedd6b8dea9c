"""
The encoding of journal records, which form the body of a batch (see `segment_format`).

    body    records: length (u32), kind (u8), then
            1 ENTRY    index (u64), term (u64), command
            2 TRUNCATE index (u64): this entry and all after it are removed
            3 TERM     term (u64), voted (u8), name of the node that got the vote
            4 COMMIT   index (u64): known to be committed when the batch was begun; a hint that costs no sync
            5 BASE     index (u64), term (u64): the whole log is discarded and continues after this entry

All numbers are little-endian.
"""

import struct
from collections.abc import Iterator

import msgspec

_RECORD = struct.Struct("<IB")
_INDEX = struct.Struct("<Q")
_INDEX_AND_TERM = struct.Struct("<QQ")
_TERM = struct.Struct("<QB")
_KIND_ENTRY, _KIND_TRUNCATE, _KIND_TERM, _KIND_COMMIT, _KIND_BASE = 1, 2, 3, 4, 5


class Added(msgspec.Struct, frozen=True):
    command: bytes
    index: int
    term: int


class TruncateFrom(msgspec.Struct, frozen=True):
    index: int


class TermSet(msgspec.Struct, frozen=True):
    term: int
    voted_for: str | None


class CommitRecorded(msgspec.Struct, frozen=True):
    index: int


class BaseSet(msgspec.Struct, frozen=True):
    index: int
    term: int


Record = Added | TruncateFrom | TermSet | CommitRecorded | BaseSet


def encode_record(record: Record) -> bytes:
    match record:
        case Added(command, index, term):
            kind, body = _KIND_ENTRY, _INDEX_AND_TERM.pack(index, term) + command
        case TruncateFrom(index):
            kind, body = _KIND_TRUNCATE, _INDEX.pack(index)
        case TermSet(term, voted_for):
            kind, body = _KIND_TERM, _TERM.pack(term, voted_for is not None) + (voted_for or "").encode()
        case CommitRecorded(index):
            kind, body = _KIND_COMMIT, _INDEX.pack(index)
        case BaseSet(index, term):
            kind, body = _KIND_BASE, _INDEX_AND_TERM.pack(index, term)
    return _RECORD.pack(len(body), kind) + body


def decode_records(body: memoryview) -> Iterator[Record]:
    """Yield the records in the *body* of a batch. Raises ValueError if it is corrupt."""
    position = 0
    while position < len(body):
        try:
            length, kind = _RECORD.unpack_from(body, position)
            start, position = position + _RECORD.size, position + _RECORD.size + length
            if position > len(body):
                raise ValueError("a record is longer than its batch")
            record = _decode_record(kind, body[start:position])
        except struct.error as error:
            raise ValueError(str(error)) from error
        yield record


def _decode_record(kind: int, body: memoryview) -> Record:
    if kind == _KIND_ENTRY:
        index, term = _INDEX_AND_TERM.unpack_from(body)
        return Added(bytes(body[_INDEX_AND_TERM.size :]), index, term)
    if kind == _KIND_TRUNCATE:
        return TruncateFrom(*_INDEX.unpack(body))
    if kind == _KIND_TERM:
        term, voted = _TERM.unpack_from(body)
        return TermSet(term, str(body[_TERM.size :], "utf-8") if voted else None)
    if kind == _KIND_COMMIT:
        return CommitRecorded(*_INDEX.unpack(body))
    if kind == _KIND_BASE:
        return BaseSet(*_INDEX_AND_TERM.unpack(body))
    raise ValueError(f"unknown record type {kind}")
