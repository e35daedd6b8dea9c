"""
`Disk`: the few operations that pydrm needs from a file system. Each is durable when it returns.

`local_disk` implements them for the host. A simulated disk can lose power between any two of them.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

SEGMENT_BYTES = 16 * 1024 * 1024


class LockedDirectory(Protocol):
    """
    Attributes:
        name: Names this directory on this boot of the host. A process that locks one of the same name
            knows that the process which had the lock before is gone. "" where a lock does not prove that.
    """

    name: str

    def check_room(self) -> None:
        """
        Raise OSError if there is no room for a small write. Cheap, and syncs nothing.

        Only a write that fails counts. The free space that a file system reports is a hint: some always say 0.
        """

    def release(self) -> None:
        """Idempotent."""


class AppendFile(Protocol):
    """A file that grows at its end."""

    def read(self) -> bytes:
        """Return the whole content."""

    def cut(self, size: int) -> None:
        """Keep the first *size* bytes. The result is on disk when this returns."""

    def write_again(self, start: int) -> None:
        """
        Write the content from *start* on once more, in place. It is on disk when this returns.

        After a failed sync the kernel may treat pages as clean that never reached the disk, so a later sync passes them
        over. Only writing them again makes them dirty (Rebello et al., USENIX ATC 2020).
        """

    def append(self, data: bytes) -> None:
        """Write at the end. The data is on disk when this returns. From any thread, one at a time."""

    def close(self) -> None:
        """Idempotent."""


class NewFile(Protocol):
    """A file that is written from its beginning to its end, and appears only when it is complete."""

    def write(self, data: bytes) -> None: ...

    def commit(self) -> None:
        """Put the file in its place, instead of any former one. It is on disk when this returns."""

    def discard(self) -> None:
        """Remove an incomplete file. Idempotent; does nothing after `commit`."""


class Files(Protocol):
    """Files that are written as a whole. Every method may raise OSError."""

    def size(self, file: Path) -> int:
        """Return the size in bytes. Raises FileNotFoundError."""

    def read_at(self, file: Path, offset: int, size: int) -> bytes:
        """Return *size* bytes from *offset* on, fewer only at the end. Raises FileNotFoundError."""

    def names(self, directory: Path) -> list[str]:
        """The names in *directory*, sorted. An interrupted `create` leaves a file called NAME.new."""

    def create(self, file: Path) -> NewFile:
        """Begin a file of any length."""

    def remove(self, file: Path) -> None:
        """Idempotent. After a power cut the file may be there again."""


class Disk(Files, Protocol):
    """
    Every method may raise OSError.

    Attributes:
        segment_bytes: From this size on a file that only grows is continued in a new one.
        log_bytes: A shorter log is replaced by a snapshot only if it has many entries.
        tail_bytes: How much of the log before a snapshot stays in memory, for peers that are a little behind.
    """

    segment_bytes: int
    log_bytes: int
    tail_bytes: int

    def lock(self, directory: Path) -> LockedDirectory:
        """Create the directory if it is missing, and lock it. Raises ConfigurationError if another process uses it."""

    def read(self, file: Path) -> bytes | None:
        """Return the whole content; None if there is no such file."""

    def replace(self, file: Path, data: bytes) -> None:
        """Give *file* this content, completely or not at all. It is on disk when this returns."""

    def open(self, file: Path) -> AppendFile:
        """Open *file*, and create it if it is missing."""


class MemoryFiles:
    """For a node without a data directory."""

    def __init__(self) -> None:
        self._files: dict[Path, bytes] = {}

    def size(self, file: Path) -> int:
        return len(self._files[file])

    def read_at(self, file: Path, offset: int, size: int) -> bytes:
        return self._files[file][offset : offset + size]

    def names(self, directory: Path) -> list[str]:
        return sorted(file.name for file in self._files if file.parent == directory)

    def create(self, file: Path) -> NewFile:
        return _MemoryNewFile(self._files, file)

    def remove(self, file: Path) -> None:
        self._files.pop(file, None)


class _MemoryNewFile:
    def __init__(self, files: dict[Path, bytes], file: Path) -> None:
        self._files = files
        self._file = file
        self._content = bytearray()

    def write(self, data: bytes) -> None:
        self._content += data

    def commit(self) -> None:
        self._files[self._file] = bytes(self._content)

    def discard(self) -> None:
        self._content.clear()
