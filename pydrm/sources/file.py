"""
`FileOrigin`: the kind "source.file", a list in a file; see `formats.reader`.

The file's modification time and size are checked every `poll` seconds. After a change, the file is read once they are
stable for two consecutive checks, so that an in-place write can finish. An unreadable file changes nothing.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

from pydrm.agent.handles.app_code.run import Call
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.secret_policy import SecretPolicy
from pydrm.agent.handles.outcomes.failure import Origin
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import Temporary
from pydrm.handlers.fields.reader import FieldReader, anything, text, whole_number
from pydrm.handlers.fields.table import FieldTable, strict
from pydrm.sources.entries import member_path
from pydrm.sources.fetching import Api, FetchedList, Fetcher, unusable
from pydrm.sources.formats.reader import FORMATS, encoding_name, encoding_warning, read_list, transcoded
from pydrm.sources.options import SourceOptions
from pydrm.system.clock import Clock
from pydrm.system.regular_file import read_regular, stat_regular
from pydrm.system.threads import to_thread

POLL_S = 1.0


# The state of a file at one check: the time of its last change, its size and its inode.
_FileStamp = tuple[int, int, int]
_GONE: _FileStamp = (0, 0, 0)

# Besides these, a file source has the fields of `SourceOptions`.
FIELDS = FieldTable(
    path=strict(text()),
    list=strict(member_path("data")),
    max_bytes=strict(whole_number(64 * 1024 * 1024, 1, 1024**3)),
    format=strict(anything),
    encoding=strict(encoding_name),
)


class FileOrigin:
    """
    Fields: `path`, absolute and the same on each node; `list`, the path to the list inside the file; `format`, needed
    if the name does not end in one of `FORMATS`; `encoding`; `max_bytes`.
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

    def fetcher(self, context: HoldContext) -> Fetcher:
        return _FileFetcher(FieldReader(context.resource), self._clock, self._readable, context)


class _FileFetcher:
    def __init__(
        self, read: FieldReader, clock: Clock, readable: SecretPolicy, context: HoldContext | None = None
    ) -> None:
        self._clock = clock
        self._readable = readable
        self._context = context
        values = FIELDS.read(read)
        self._path, self._list, self._bytes_max = Path(values["path"]), values["list"], values["max_bytes"]
        self._read: _FileStamp | None = None
        if not self._path.is_absolute() or "\0" in str(self._path):
            raise read.wrong("path", f"must be absolute, not {str(self._path)!r}")
        format = values["format"]
        if format is None:
            format = self._path.suffix.removeprefix(".").lower()
        if not isinstance(format, str) or format not in FORMATS:
            raise read.wrong("format", f"must be {', '.join(map(repr, FORMATS))}, not {format!r}")
        self._format, self._encoding = format, values["encoding"]

    async def open(self, api: Api) -> None:
        """Nothing stays open."""

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList:
        self._read = None
        before = await self._in_thread(self._stamp)
        fetched = await self._in_thread(self._parsed)
        after = await self._in_thread(self._stamp)
        if before != after:
            raise self._unusable("is being written")
        self._read = after
        return fetched

    async def wait(self, seconds: float) -> None:
        last: _FileStamp | None = self._read
        while True:
            await self._clock.sleep(seconds)
            try:
                stamp = await self._in_thread(self._stamp)
            except Temporary:
                # The file may be back at the next check. If not, `fetch` reports it.
                stamp = _GONE
            if stamp == last and stamp != self._read:
                return
            last = stamp

    async def close(self) -> None:
        """Nothing stays open."""

    async def _in_thread[T](self, function: Callable[[], T]) -> T:
        """Call *function*, and show it in the detail if it hangs, as it may on a network file system."""
        assert self._context is not None, "this fetcher only validates the fields"
        call = Call(self._context, "reading the file", None, False)
        call.started()
        try:
            return await to_thread(function)
        finally:
            call.end()

    def _unusable(self, problem: str) -> Temporary:
        return unusable(f"{self._path} {problem}", Origin.APP)

    def _stamp(self) -> _FileStamp:
        """Return the current state of the file. Raises Temporary."""
        self._check_allowed()
        try:
            status = stat_regular(self._path)
        except OSError as error:
            raise self._unusable(f"cannot be read: {error.strerror}") from None
        return (status.st_mtime_ns, status.st_size, status.st_ino)

    def _check_allowed(self) -> None:
        """Raise Temporary if the file is off limits. Call it right before opening: the path may now be a symlink."""
        if problem := self._readable.file_problem(self._path):
            raise self._unusable(problem)

    def _parsed(self) -> FetchedList:
        """Read and parse the file. Raises Temporary."""
        self._check_allowed()
        try:
            data = read_regular(self._path, self._bytes_max)
        except OSError as error:
            raise self._unusable(f"cannot be read: {error.strerror}") from None
        if len(data) > self._bytes_max:
            raise self._unusable(f"is longer than {self._bytes_max} bytes (max_bytes)")
        try:
            entries = read_list(transcoded(data, self._encoding), self._format, self._list).entries
        except ValueError as error:
            raise self._unusable(f"cannot be parsed: {error}") from None
        return FetchedList(entries, warning=encoding_warning(data, self._encoding))
