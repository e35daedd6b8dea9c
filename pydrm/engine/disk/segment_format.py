"""
The file format of journal segments. All functions are pure.

    file    journal-NUMBER: a segment; NUMBER is that of its first batch, in 20 digits
    header  "pydrmjnl", version (u32), number of the first batch (u64), index (u64) and term (u64) of the log's last
            entry before it, current term (u64), voted (u8), length of the name voted for (u16), that name, CRC-32 of
            all before (u32)
    batch   "BTCH", length of the body (u32), number of the batch (u64), CRC-32 of number and body (u32), body
    body    see `journal_records`

A segment is created atomically with its header. The header holds the last entry, term and vote from earlier segments,
so the segment can be read without them. Batches are numbered across segments, and each is started only after the
previous one is on disk. A bad batch at the end of the last segment is therefore a torn write that no message depended
on. Any other bad batch is corruption. All numbers are little-endian.
"""

import re
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from pydrm.errors import ConfigurationError

_NAME = re.compile(r"journal-\d{20}(\.new)?")
_MAGIC = b"pydrmjnl"
_VERSION = 1
_HEADER_BEGIN = struct.Struct("<8sI")
_HEADER = struct.Struct("<8sIQQQQBH")
_CRC = struct.Struct("<I")
_BATCH_MAGIC = b"BTCH"
_BATCH = struct.Struct("<4sIQI")


class JournalDamaged(ConfigurationError):
    """The journal cannot be read. The message names the file and the offset."""

    def __init__(self, path: Path, offset: int, what: str) -> None:
        super().__init__(
            f"{path} is damaged at offset {offset}: {what}. Do not delete it, and do not restore an old copy: the "
            "node would forget how it voted. If the other voters have a majority, move the whole data directory aside, "
            "start the node, and run on another node: pydrm nodes replace NAME",
            field="data_dir",
        )
        self.damage = f"{path} is damaged at offset {offset}: {what}"


def is_segment(name: str) -> bool:
    return _NAME.fullmatch(name) is not None and not is_unfinished_segment(name)


def is_unfinished_segment(name: str) -> bool:
    """Return whether *name* is a segment that was still being created when the process died."""
    return _NAME.fullmatch(name) is not None and name.endswith(".new")


# --- a segment's header ----------------------------------------------------------------------------------------------


class Header(msgspec.Struct, frozen=True):
    """
    Attributes:
        first_batch: The number of the segment's first batch.
        index, index_term: The log's last entry before that batch; (0, 0) if there is none. The term is 0 if it is
            unknown, because the entry was in a deleted segment.
        term, voted_for: The current term before that batch, and the node that got this node's vote in it.
    """

    first_batch: int
    index: int = 0
    index_term: int = 0
    term: int = 0
    voted_for: str | None = None

    @property
    def file_name(self) -> str:
        return f"journal-{self.first_batch:020}"

    def encode(self) -> bytes:
        vote = (self.voted_for or "").encode()
        voted = self.voted_for is not None
        numbers = (self.first_batch, self.index, self.index_term, self.term)
        data = _HEADER.pack(_MAGIC, _VERSION, *numbers, voted, len(vote)) + vote
        return data + _CRC.pack(zlib.crc32(data))


def decode_header(path: Path, data: bytes) -> tuple[Header, int]:
    """
    Return the header of the segment *path*, and the position of its first batch.

    Raises:
        JournalDamaged: The header is corrupt or belongs to another segment.
        ConfigurationError: A newer version of pydrm wrote it.
    """
    if len(data) < _HEADER_BEGIN.size:
        raise JournalDamaged(path, 0, "its beginning is missing, and with it the votes of this node")
    magic, version = _HEADER_BEGIN.unpack_from(data)
    if magic != _MAGIC:
        raise JournalDamaged(path, 0, "it is not a journal segment")
    if version != _VERSION:
        message = f"{path} has format {version}; this pydrm reads {_VERSION}. Start the version that wrote it"
        raise ConfigurationError(message, field="data_dir")
    if len(data) < _HEADER.size:
        raise JournalDamaged(path, 0, "its header is corrupt")
    _, _, first_batch, index, index_term, term, voted, length = _HEADER.unpack_from(data)
    end = _HEADER.size + length
    if data[end : end + _CRC.size] != _CRC.pack(zlib.crc32(data[:end])):
        raise JournalDamaged(path, 0, "its header is corrupt")
    voted_for = data[_HEADER.size : end].decode() if voted else None
    header = Header(first_batch, index, index_term, term, voted_for)
    if header.file_name != path.name:
        raise JournalDamaged(path, 0, f"it is the segment {header.file_name} under another name")
    return header, end + _CRC.size


# --- batches ---------------------------------------------------------------------------------------------------------


class Found(msgspec.Struct, frozen=True):
    """A batch in a segment, from *start* to *end*."""

    start: int
    end: int
    body: memoryview


def encode_batch(number: int, body: bytes) -> bytes:
    return _BATCH.pack(_BATCH_MAGIC, len(body), number, _crc(number, body)) + body


def find_batches(path: Path, data: bytes, position: int, number: int, *, last: bool) -> Iterator[Found]:
    """
    Yield the batches of the segment *path* from *position* on. The first one has this *number*.

    In the *last* segment an incomplete batch at the end is left out.

    Raises:
        JournalDamaged: A batch is corrupt or missing.
    """
    while position < len(data):
        found = _batch_at(data, position, number, number)
        if found is None:
            if not last:
                raise JournalDamaged(path, position, "a batch is corrupt or missing, and another segment follows")
            if _any_batch_from(data, position, number):
                raise JournalDamaged(path, position, "a batch is corrupt or missing, and valid ones follow")
            return
        yield found
        number += 1
        position = found.end


def _batch_at(data: bytes, position: int, number_min: int, number_max: int) -> Found | None:
    start = position + _BATCH.size
    if start > len(data):
        return None
    magic, length, number, crc = _BATCH.unpack_from(data, position)
    end = start + length
    if magic != _BATCH_MAGIC or end > len(data) or not number_min <= number <= number_max:
        return None
    body = memoryview(data)[start:end]
    return Found(position, end, body) if _crc(number, body) == crc else None


def _any_batch_from(data: bytes, position: int, number_min: int) -> bool:
    found = data.find(_BATCH_MAGIC, position)
    while found >= 0:
        if _batch_at(data, found, number_min, 2**64) is not None:
            return True
        found = data.find(_BATCH_MAGIC, found + 1)
    return False


def _crc(number: int, body: bytes | memoryview) -> int:
    return zlib.crc32(body, zlib.crc32(number.to_bytes(8, "little")))
