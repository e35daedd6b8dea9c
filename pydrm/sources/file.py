"""
`FileOrigin`: the kind "source.file", a list in a JSON, TOML or YAML file.

The file's modification time and size are checked every `poll` seconds. After a change, the file is read once they are
stable for two consecutive checks, so that an in-place write can finish. An unreadable file changes nothing.
"""

from __future__ import annotations

import asyncio
import os
import stat
import tomllib
from collections.abc import Callable, Mapping
from math import inf
from pathlib import Path
from typing import Any

from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.secret_policy import SecretPolicy
from pydrm.core.codec import UNREADABLE
from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.reader import FieldReader, anything, text, whole_number
from pydrm.handlers.fields.table import FieldTable, strict
from pydrm.sources.entries import list_at, member_path
from pydrm.sources.fetching import Api, FetchedList, Fetcher, FetchFailed
from pydrm.sources.formats.chunked_json import decode_json
from pydrm.sources.formats.yaml_loader import load_yaml
from pydrm.sources.options import SourceOptions
from pydrm.system.clock import Clock
from pydrm.text.parsing import as_utf8, parse_problem

POLL_S = 1.0

# With nested aliases, a few lines of YAML can expand to more values than fit in memory.
UNFOLDED_MAX = 100_000

# The state of a file at one check: the time of its last change, its size and its inode.
_FileStamp = tuple[int, int, int]
_GONE: _FileStamp = (0, 0, 0)

# Besides these, a file source has the fields of `SourceOptions`.
FIELDS = FieldTable(
    path=strict(text()),
    list=strict(member_path("data")),
    max_bytes=strict(whole_number(64 * 1024 * 1024, 1, 1024**3)),
    format=strict(anything),
)


class FileOrigin:
    """
    Fields: `path`, absolute and the same on each node; `list`, the path to the list inside the file; `format`, needed
    if the name does not end in .json, .toml, .yaml or .yml; `max_bytes`.
    """

    def __init__(self, clock: Clock, readable: SecretPolicy) -> None:
        self._clock = clock
        self._readable = readable

    def check(self, resource: Resource) -> SourceOptions:
        read = FieldReader(resource)
        options = SourceOptions.read(read, poll_s=POLL_S)
        if options.poll_s == 0:
            raise read.wrong("poll", "must be above 0 for a file source")
        _FileFetcher(read, self._clock, self._readable)
        read.reject_unknown()
        return options

    def fetcher(self, hold: Hold) -> Fetcher:
        return _FileFetcher(FieldReader(hold.resource), self._clock, self._readable)


class _FileFetcher:
    def __init__(self, read: FieldReader, clock: Clock, readable: SecretPolicy) -> None:
        self._clock = clock
        self._readable = readable
        values = FIELDS.read(read)
        self._path, self._list, self._bytes_max = Path(values["path"]), values["list"], values["max_bytes"]
        self._read: _FileStamp | None = None
        if not self._path.is_absolute() or "\0" in str(self._path):
            raise read.wrong("path", f"must be absolute, not {str(self._path)!r}")
        format = values["format"]
        if format is None:
            format = self._path.suffix.removeprefix(".").lower()
        parse = _PARSERS.get(format) if isinstance(format, str) else None
        if parse is None:
            raise read.wrong("format", f"must be {', '.join(map(repr, _PARSERS))}, not {format!r}")
        self._parse = parse

    async def open(self, api: Api) -> None:
        """Nothing stays open."""

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList:
        self._read = None
        # Use threads, because the file may be on a network file system.
        before = await asyncio.to_thread(self._stamp)
        content = await asyncio.to_thread(self._content)
        after = await asyncio.to_thread(self._stamp)
        if before != after:
            raise FetchFailed(f"{self._path} is being written")
        try:
            entries = list_at(content, self._list)
        except ValueError as error:
            raise FetchFailed(f"in {self._path}: {error}") from None
        self._read = after
        return FetchedList(entries)

    async def wait(self, seconds: float) -> None:
        last: _FileStamp | None = self._read
        while True:
            await self._clock.sleep(seconds)
            try:
                stamp = await asyncio.to_thread(self._stamp)
            except FetchFailed:
                # The file may be back at the next check. If not, `fetch` reports it.
                stamp = _GONE
            if stamp == last and stamp != self._read:
                return
            last = stamp

    async def close(self) -> None:
        """Nothing stays open."""

    def _stamp(self) -> _FileStamp:
        """Return the current state of the file. Raises FetchFailed."""
        self._check_allowed()
        try:
            status = os.stat(self._path)
        except OSError as error:
            raise FetchFailed(f"{self._path} cannot be read: {error.strerror}") from None
        if not stat.S_ISREG(status.st_mode):
            # Opening a pipe blocks until another process writes to it, and a thread cannot be stopped.
            raise FetchFailed(f"{self._path} is not a regular file")
        return (status.st_mtime_ns, status.st_size, status.st_ino)

    def _check_allowed(self) -> None:
        """Raise FetchFailed if the file is off limits. Call it right before opening: the path may now be a symlink."""
        if problem := self._readable.file_problem(self._path):
            raise FetchFailed(f"{self._path} {problem}")

    def _content(self) -> object:
        """Read and parse the file. Raises FetchFailed."""
        self._check_allowed()
        try:
            with self._path.open("rb") as file:
                data = file.read(self._bytes_max + 1)
        except OSError as error:
            raise FetchFailed(f"{self._path} cannot be read: {error.strerror}") from None
        if len(data) > self._bytes_max:
            raise FetchFailed(f"{self._path} is longer than {self._bytes_max} bytes (max_bytes)")
        data = as_utf8(data)
        try:
            return self._parse(data)
        except _UNREADABLE as error:
            raise FetchFailed(f"{self._path} cannot be parsed: {parse_problem(error, data)}") from None


def _toml(data: bytes) -> object:
    return tomllib.loads(data.decode().replace("\r\n", "\n").replace("\r", "\n"))


def _yaml(data: bytes) -> object:
    try:
        content = load_yaml(data)
    except ImportError:
        raise FetchFailed("YAML support is not installed on this node: pip install pydrm[yaml]") from None
    except Exception as error:  # noqa: BLE001 (PyYAML propagates constructor errors, such as IndexError)
        raise ValueError(str(error) or type(error).__name__) from None
    if _expanded_size(content, {}) > max(UNFOLDED_MAX, len(data)):
        raise ValueError("its aliases expand to too many values")
    return content


def _expanded_size(value: object, known: dict[int, float]) -> float:
    """Count the values in *value* with aliases expanded. Return infinity if it contains itself."""
    if not isinstance(value, (list, tuple, dict)):
        return 1
    if id(value) not in known:
        known[id(value)] = inf
        inside = value.values() if isinstance(value, dict) else value
        known[id(value)] = 1 + sum(_expanded_size(item, known) for item in inside)
    return known[id(value)]


_UNREADABLE = (*UNREADABLE, tomllib.TOMLDecodeError, ValueError)

_PARSERS: dict[str, Callable[[bytes], Any]] = {
    "json": decode_json,
    "toml": _toml,
    "yaml": _yaml,
    "yml": _yaml,
}
