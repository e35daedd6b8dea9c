"""`pydrm wal`: inspect the write-ahead log, or verify a whole data directory. Read-only; takes no lock."""

import argparse
import json
import time
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import attrs

from pydrm.cli.activity import duration
from pydrm.cli.exits import Exit, Failed
from pydrm.cli.listing import repeated
from pydrm.cli.options import add_watch
from pydrm.cli.output.results import print_json
from pydrm.cli.output.tables import print_table
from pydrm.core.codec import CodecError, decode_entry, encode_request
from pydrm.engine.disk.disk import Disk
from pydrm.engine.disk.journal_records import Added, BaseSet, CommitRecorded, TermSet, TruncateFrom, decode_records
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.recovery import rejection_reason
from pydrm.engine.disk.replay import Replay, SegmentRead
from pydrm.engine.disk.segment_format import JournalDamaged, decode_header, find_batches, is_segment
from pydrm.engine.disk.stored_state import StoredState, read_stored_state
from pydrm.errors import ConfigurationError
from pydrm.text.plural import counted

_ATTEMPTS = 10


_TRUNCATED, _COMMITTED = "cut", "committed"


def configure_wal(parser: argparse.ArgumentParser) -> None:
    parser.description = "Read the write-ahead log in a data directory. Read-only; safe while the node is running."
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")
    inspect = actions.add_parser("inspect", help="list the segments")
    inspect.add_argument("directory", metavar="DATA_DIR")
    inspect.add_argument("--entries", action="store_true", help="list the entries, with the commands in each")
    inspect.add_argument("--json", action="store_true", help="print JSON")
    add_watch(inspect)
    verify = actions.add_parser("verify", help="check a data directory or a backup, as `pydrm recover` reads it")
    verify.add_argument("directory", metavar="DATA_DIR")
    verify.add_argument("--json", action="store_true", help="print JSON")


def run_wal(arguments: argparse.Namespace) -> Exit:
    return repeated(arguments, lambda: _inspect(arguments)) if arguments.action == "inspect" else _verify(arguments)


def read_or_fail(directory: str) -> StoredState:
    """Read a data directory that may be in use. Raises Failed."""
    try:
        return read_retrying(directory, lambda path: read_stored_state(path, LocalDisk()))
    except ConfigurationError as error:
        raise Failed(without_field(error), exit=Exit.INVALID) from error


def content_lines(stored: StoredState) -> list[str]:
    """Describe what a recovery from *stored* would keep."""
    written = "unknown"
    if stored.written_at is not None:
        age = duration(max(time.time() - stored.written_at, 0))
        written = f"{age} ago, at {datetime.fromtimestamp(stored.written_at, UTC):%Y-%m-%d %H:%M:%S} UTC"
    return [
        *(f"ignored     {damage}" for damage in stored.passed_over),
        f"content     {counted(len(stored.state.records), 'resource')}, from node {stored.identity.node}",
        f"last entry  {written}",
    ]


def content_as_json(stored: StoredState) -> dict[str, Any]:
    return {
        "node": stored.identity.node,
        "resources": len(stored.state.records),
        "written_at": stored.written_at,
        "passed_over": stored.passed_over,
        "recoverable": not rejection_reason(stored),
    }


def _inspect(arguments: argparse.Namespace) -> Exit:
    """Print the log up to the first corrupt record, then raise Failed if there is one."""
    seen = read_retrying(arguments.directory, lambda path: _scan(path, LocalDisk(), entries=arguments.entries))
    if not seen.segments and seen.damage is None:
        raise Failed(f"no write-ahead log found in {arguments.directory}", exit=Exit.INVALID)
    if arguments.json:
        print_json(_flat(seen, entries=arguments.entries))
    elif arguments.entries:
        _print_entries(seen.entries)
    else:
        _print_segments(seen.segments)
    if seen.damage is not None:
        raise Failed(without_field(seen.damage), exit=Exit.INVALID)
    return Exit.OK


def _verify(arguments: argparse.Namespace) -> Exit:
    stored = read_or_fail(arguments.directory)
    if arguments.json:
        print(json.dumps(_summary_as_json(stored.replay, stored.segments) | content_as_json(stored)))
        return Exit.OK
    print(f"ok: {'; '.join(_summary(stored.replay, stored.segments))}", *content_lines(stored), sep="\n")
    # Not an error, because the directories of non-voting nodes and identical replicas can be verified too.
    if reason := rejection_reason(stored):
        print(f"`pydrm recover` would reject this directory: {reason}")
    return Exit.OK


def read_retrying[T](directory: str, read: Callable[[Path], T]) -> T:
    """Call *read* with a data directory that may be in use. Turn an OSError into `Failed`."""
    for _ in range(_ATTEMPTS):
        try:
            return read(Path(directory))
        except FileNotFoundError as error:
            # A running node may have just deleted a file, so retry. The directory may also be missing.
            gone = error
        except OSError as error:
            raise Failed(f"{directory} cannot be read: {error.strerror}", exit=Exit.INVALID) from error
    raise Failed(f"{directory} cannot be read: {gone.strerror or gone}", exit=Exit.INVALID) from gone


def without_field(error: ConfigurationError) -> str:
    """Return the message without the "data_dir: " prefix, because these commands have no such setting."""
    return str(error).removeprefix(f"{error.field}: ")


def _summary(replay: Replay, read: list[SegmentRead]) -> list[str]:
    batches = replay.batches - read[0].first_batch + 1
    size = sum(segment.size for segment in read)
    parts = [f"{counted(len(read), 'segment')}, {counted(batches, 'batch', 'batches')}, {size} bytes"]
    if replay.snapshot:
        parts.append(f"continues from a snapshot of entry {replay.snapshot} or later")
    first = replay.base[0] + 1
    parts.append(f"entries {first} to {replay.last[0]}" if replay.entries else "no entries")
    parts.append(f"term {replay.term}, {f'voted for {replay.voted_for}' if replay.voted_for else 'no vote'}")
    if read[-1].torn:
        parts.append(_unfinished(read[-1].torn))
    return parts


def _summary_as_json(replay: Replay, read: list[SegmentRead]) -> dict[str, Any]:
    return {
        "ok": True,
        "segments": len(read),
        "batches": replay.batches - read[0].first_batch + 1,
        "bytes": sum(segment.size for segment in read),
        "snapshot": replay.snapshot or None,
        "entries": [replay.base[0] + 1, replay.last[0]] if replay.entries else None,
        "term": replay.term,
        "voted_for": replay.voted_for,
        "torn": read[-1].torn,
    }


def _unfinished(size: int) -> str:
    return f"{counted(size, 'byte')} of an unfinished batch at the end"


def _print_segments(segments: list[SegmentInfo]) -> None:
    head = ("segment", "bytes", "batches", "entries", "terms", "cuts", "term", "vote", "commit")
    rows = [
        (
            segment.first_batch,
            segment.bytes,
            segment.batches,
            _range(segment.entries),
            _range(segment.terms),
            segment.cuts,
            segment.term,
            segment.voted_for,
            segment.commit_index,
        )
        for segment in segments
    ]
    print_table(head, rows)
    if segments and segments[-1].torn:
        print(f"\n{_unfinished(segments[-1].torn)} of {segments[-1].file}")


def _range(ends: tuple[int, int] | None) -> str | None:
    if ends is None:
        return None
    return str(ends[0]) if ends[0] == ends[1] else f"{ends[0]}-{ends[1]}"


def _print_entries(entries: list[EntryInfo]) -> None:
    rows = [(entry.index, entry.term, entry.bytes, entry.state or None, _commands(entry)) for entry in entries]
    print_table(("index", "term", "bytes", "state", "commands"), rows)


def _commands(entry: EntryInfo) -> str:
    if entry.problem:
        return entry.problem
    counts: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for name, size in entry.commands:
        counts[name] += 1
        sizes[name] += size
    texts = [f"{name}{f' x{count}' if count > 1 else ''} ({sizes[name]} B)" for name, count in counts.items()]
    return ", ".join(texts) or "no-op"


def _flat(seen: LogInfo, *, entries: bool) -> dict[str, Any]:
    flat: dict[str, Any] = {"segments": [attrs.asdict(segment) for segment in seen.segments]}
    if entries:
        flat["entries"] = [attrs.asdict(entry) for entry in seen.entries]
    return flat


@attrs.define
class SegmentInfo:
    """
    A summary of one segment file.

    Attributes:
        first_batch: The number of the segment's first batch, which is also in the file's name.
        term, voted_for, commit_index: The node's term, vote and commit index at the end of the segment. The commit
            index is None until the log has recorded one.
        bytes: The size without an unfinished batch.
        torn: The size of an unfinished batch at the end.
        entries, terms: The range of indexes and the range of terms of the appended entries.
        cuts: How often the log was truncated or replaced by a snapshot.
    """

    file: str
    first_batch: int
    term: int
    voted_for: str | None
    commit_index: int | None
    bytes: int = 0
    torn: int = 0
    batches: int = 0
    entries: tuple[int, int] | None = None
    terms: tuple[int, int] | None = None
    cuts: int = 0


@attrs.define
class EntryInfo:
    """
    A summary of one log entry.

    Attributes:
        segment: The first batch of the segment that contains the entry.
        commands: The name and the size of each command in the entry.
        problem: Why the commands cannot be read, or "".
        state: "committed" if the log records that, "cut" if the entry was truncated or replaced by a snapshot, or "".
    """

    index: int
    term: int
    bytes: int
    segment: int
    commands: list[tuple[str, int]]
    problem: str = ""
    state: str = ""


@attrs.define
class LogInfo:
    """
    The result of scanning a write-ahead log.

    Attributes:
        entries: All entries in the order in which they were appended, including those truncated later.
        damage: The error that stopped the scan, if any.
    """

    segments: list[SegmentInfo] = attrs.field(factory=list)
    entries: list[EntryInfo] = attrs.field(factory=list)
    damage: ConfigurationError | None = None


def _scan(directory: Path, disk: Disk, *, entries: bool) -> LogInfo:
    """
    Scan the write-ahead log in *directory*, up to the first corrupt record.

    Args:
        entries: Whether to return the entries too.

    Raises:
        FileNotFoundError: A running node deleted a segment during the scan.
        OSError: The directory cannot be read.
    """
    seen, replay = LogInfo(), Replay()
    paths = [directory / name for name in disk.names(directory) if is_segment(name)]
    try:
        for path in paths:
            _scan_segment(seen, replay, path, disk, last=path == paths[-1], entries=entries)
    except ConfigurationError as error:
        seen.damage = error
    for entry in seen.entries:
        if not entry.state and entry.index <= (seen.segments[-1].commit_index or 0):
            entry.state = _COMMITTED
    return seen


def _scan_segment(seen: LogInfo, replay: Replay, path: Path, disk: Disk, *, last: bool, entries: bool) -> None:
    data = disk.read(path)
    if data is None:
        raise FileNotFoundError(str(path))
    header, end = decode_header(path, data)
    commit_index = seen.segments[-1].commit_index if seen.segments else None
    segment = SegmentInfo(path.name, header.first_batch, header.term, header.voted_for, commit_index, bytes=end)
    at = 0
    try:
        replay.begin(header)
        seen.segments.append(segment)
        for found in find_batches(path, data, end, header.first_batch, last=last):
            at = found.start
            replay.apply(found.body)
            _scan_batch(seen, segment, found.body, entries=entries)
            segment.bytes = found.end
            segment.batches += 1
    except ValueError as error:
        raise JournalDamaged(path, at, str(error)) from error
    segment.torn = len(data) - segment.bytes


def _scan_batch(seen: LogInfo, segment: SegmentInfo, body: memoryview, *, entries: bool) -> None:
    for record in decode_records(body):
        match record:
            case Added(command, index, term):
                segment.entries = _widened(segment.entries, index)
                segment.terms = _widened(segment.terms, term)
                if entries:
                    seen.entries.append(_entry(command, index, term, segment.first_batch))
            case TruncateFrom(index):
                segment.cuts += 1
                _truncate(seen.entries, index)
            case BaseSet(index):
                segment.cuts += 1
                _truncate(seen.entries, (segment.commit_index or 0) + 1)
                segment.commit_index = index
            case TermSet(term, voted_for):
                segment.term, segment.voted_for = term, voted_for
            case CommitRecorded(index):
                segment.commit_index = index


def _widened(ends: tuple[int, int] | None, number: int) -> tuple[int, int]:
    return (number, number) if ends is None else (min(ends[0], number), max(ends[1], number))


def _truncate(entries: list[EntryInfo], index: int) -> None:
    for entry in reversed(entries):
        if entry.state != _TRUNCATED and entry.index < index:
            return
        entry.state = _TRUNCATED


def _entry(command: bytes, index: int, term: int, segment: int) -> EntryInfo:
    seen = EntryInfo(index, term, len(command), segment, [])
    if command == b"\x01":
        return seen
    try:
        seen.commands = [
            (type(request.command).__name__, len(encode_request(request))) for request in decode_entry(command[1:])
        ]
    except CodecError as error:
        seen.problem = str(error)
    return seen
