"""
`Segments`: the files of a journal, as the disk's thread uses them.

`journal` makes each `Batch` that is written. All methods are for one thread at a time. Each is durable
when it returns, except for `free`: after a power cut a deleted segment may be there again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from pathlib import Path

import msgspec

from pydrm.engine.disk.disk import AppendFile, Disk
from pydrm.engine.disk.replay import SegmentRead
from pydrm.engine.disk.segment_format import Header


class Batch(msgspec.Struct, frozen=True):
    """
    The changes that are written at once.

    Attributes:
        begins: The header of a new segment that begins with this batch; None for the current segment.
        index_max: The highest index that the log ever had, even if that entry was cut off again.
    """

    data: bytes
    index_max: int
    begins: Header | None = None


class _File(msgspec.Struct):
    path: Path
    index_max: int


class Segments:
    """The last segment is open for writing. Reading it takes those before it too."""

    def __init__(self, directory: Path, disk: Disk, file: AppendFile, files: Iterable[_File]) -> None:
        self._directory = directory
        self._disk = disk
        self._file = file
        self._files = deque(files)

    @classmethod
    def begin(cls, directory: Path, disk: Disk) -> Segments:
        """Create the first segment of a journal."""
        header = Header(first_batch=1)
        return cls(directory, disk, _create(directory, disk, header), [_File(directory / header.file_name, 0)])

    @classmethod
    def go_on(cls, directory: Path, disk: Disk, read: list[SegmentRead]) -> Segments:
        """
        Continue the segments that were *read*: cut off an incomplete batch, and make sure that the rest is on disk.

        The end may be only in the page cache: the last process may have been killed between write and sync, or
        its last sync may have failed. A vote or an acknowledgement must not depend on that. It can concern the last
        batch only, because a batch or a segment is begun only when the one before is on disk.
        """
        last = read[-1]
        file = disk.open(last.path)
        try:
            file.cut(last.size)
            file.write_again(last.last_batch_at)
        except BaseException:
            # Nobody else has the file yet.
            file.close()
            raise
        return cls(directory, disk, file, [_File(segment.path, segment.index_max) for segment in read])

    def write(self, batch: Batch) -> None:
        if batch.begins is not None:
            self._file.close()
            self._file = _create(self._directory, self._disk, batch.begins)
            self._files.append(_File(self._directory / batch.begins.file_name, 0))
        self._files[-1].index_max = batch.index_max
        self._file.append(batch.data)

    def free(self, index: int) -> None:
        """
        Delete the oldest segments without any entry after *index*. The current segment stays.

        Entries that were cut off later count too. So the entry that the next segment continues from, and any that it
        cuts off, are not after *index* either, and are covered by the snapshot of that entry.
        """
        while len(self._files) > 1 and self._files[0].index_max <= index:
            self._disk.remove(self._files[0].path)
            self._files.popleft()

    def close(self) -> None:
        """Idempotent."""
        self._file.close()


def _create(directory: Path, disk: Disk, header: Header) -> AppendFile:
    path = directory / header.file_name
    new = disk.create(path)
    try:
        new.write(header.encode())
        new.commit()
    finally:
        new.discard()
    return disk.open(path)
