"""`survey`: reads a journal, segment by segment and entry by entry, with the entries that were cut off again."""

from __future__ import annotations

from pathlib import Path

import attrs

from pydrm.core.codec import CodecError, decode_entry, encode_request
from pydrm.engine.disk.disk import Disk
from pydrm.engine.disk.journal_records import Added, BaseSet, CommitNoted, CutFrom, TermSet, decode_records
from pydrm.engine.disk.replay import Replay
from pydrm.engine.disk.segment_format import JournalDamaged, decode_header, find_batches, is_segment
from pydrm.errors import ConfigurationError

_CUT, _COMMITTED = "cut", "committed"


@attrs.define
class SegmentSurvey:
    """
    Attributes:
        first_batch: The number of the segment's first batch, which is also in the file's name.
        term, voted_for, commit_index: The node's term, vote and commit index at the end of the segment. The commit
            index is None until the journal has noted one.
        bytes: The size without an unfinished batch.
        torn: The size of an unfinished batch at the end.
        entries, terms: The lowest and the highest index, and the lowest and the highest term, of the entries that were
            added.
        cuts: How often entries were cut off, or the log was replaced by a snapshot.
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
class EntrySurvey:
    """
    Attributes:
        segment: The first batch of the segment that has the entry.
        commands: The name and the size of each command in the entry.
        problem: Why the commands cannot be read, or "".
        state: "committed" if the journal shows that, "cut" if the entry was cut off or replaced by a snapshot, or "".
    """

    index: int
    term: int
    bytes: int
    segment: int
    commands: list[tuple[str, int]]
    problem: str = ""
    state: str = ""


@attrs.define
class JournalSurvey:
    """
    Attributes:
        entries: All entries that were added, in that order, including those that were cut off later.
        damage: The error that ended the reading early; None if there was none.
    """

    segments: list[SegmentSurvey] = attrs.field(factory=list)
    entries: list[EntrySurvey] = attrs.field(factory=list)
    damage: ConfigurationError | None = None


def survey(directory: Path, disk: Disk, *, entries: bool) -> JournalSurvey:
    """
    Read the journal in *directory*, up to the first damage.

    Args:
        entries: Whether to return the entries too.

    Raises:
        FileNotFoundError: The node that runs on the directory has removed a segment meanwhile.
        OSError: The directory cannot be read.
    """
    seen, replay = JournalSurvey(), Replay()
    paths = [directory / name for name in disk.names(directory) if is_segment(name)]
    try:
        for path in paths:
            _look_at_segment(seen, replay, path, disk, last=path == paths[-1], entries=entries)
    except ConfigurationError as error:
        seen.damage = error
    for entry in seen.entries:
        if not entry.state and entry.index <= (seen.segments[-1].commit_index or 0):
            entry.state = _COMMITTED
    return seen


def _look_at_segment(seen: JournalSurvey, replay: Replay, path: Path, disk: Disk, *, last: bool, entries: bool) -> None:
    data = disk.read(path)
    if data is None:
        raise FileNotFoundError(str(path))
    header, end = decode_header(path, data)
    commit_index = seen.segments[-1].commit_index if seen.segments else None
    segment = SegmentSurvey(path.name, header.first_batch, header.term, header.voted_for, commit_index, bytes=end)
    at = 0
    try:
        replay.begin(header)
        seen.segments.append(segment)
        for found in find_batches(path, data, end, header.first_batch, last=last):
            at = found.start
            replay.apply(found.body)
            _look_at_batch(seen, segment, found.body, entries=entries)
            segment.bytes = found.end
            segment.batches += 1
    except ValueError as error:
        raise JournalDamaged(path, at, str(error)) from error
    segment.torn = len(data) - segment.bytes


def _look_at_batch(seen: JournalSurvey, segment: SegmentSurvey, body: memoryview, *, entries: bool) -> None:
    for record in decode_records(body):
        match record:
            case Added(command, index, term):
                segment.entries = _widened(segment.entries, index)
                segment.terms = _widened(segment.terms, term)
                if entries:
                    seen.entries.append(_entry(command, index, term, segment.first_batch))
            case CutFrom(index):
                segment.cuts += 1
                _cut(seen.entries, index)
            case BaseSet(index):
                segment.cuts += 1
                _cut(seen.entries, (segment.commit_index or 0) + 1)
                segment.commit_index = index
            case TermSet(term, voted_for):
                segment.term, segment.voted_for = term, voted_for
            case CommitNoted(index):
                segment.commit_index = index


def _widened(ends: tuple[int, int] | None, number: int) -> tuple[int, int]:
    return (number, number) if ends is None else (min(ends[0], number), max(ends[1], number))


def _cut(entries: list[EntrySurvey], index: int) -> None:
    for entry in reversed(entries):
        if entry.state != _CUT and entry.index < index:
            return
        entry.state = _CUT


def _entry(command: bytes, index: int, term: int, segment: int) -> EntrySurvey:
    seen = EntrySurvey(index, term, len(command), segment, [])
    if command == b"\x01":
        return seen
    try:
        seen.commands = [
            (type(request.command).__name__, len(encode_request(request))) for request in decode_entry(command[1:])
        ]
    except CodecError as error:
        seen.problem = str(error)
    return seen
