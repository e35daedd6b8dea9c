"""`pydrm wal`: prints or checks the journal in a data directory. It changes nothing, and takes no lock."""

from __future__ import annotations

import argparse
import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import attrs

from pydrm.cli.exits import Exit, Failed
from pydrm.cli.journal_scan import EntrySurvey, JournalSurvey, SegmentSurvey, survey
from pydrm.cli.listing import repeated
from pydrm.cli.options import add_watch
from pydrm.cli.output.tables import print_table
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.replay import Replay, SegmentRead, read_journal
from pydrm.errors import ConfigurationError

_TRIES = 10

T = TypeVar("T")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Read the journal in a data directory. Changes nothing; a node may be running on the directory."
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")
    inspect = actions.add_parser("inspect", help="list the segments")
    inspect.add_argument("directory", metavar="DATA_DIR")
    inspect.add_argument("--entries", action="store_true", help="list the entries, with the commands in each")
    inspect.add_argument("--json", action="store_true", help="print JSON")
    add_watch(inspect)
    verify = actions.add_parser("verify", help="check the journal as a starting node does")
    verify.add_argument("directory", metavar="DATA_DIR")
    verify.add_argument("--json", action="store_true", help="print JSON")


def run(arguments: argparse.Namespace) -> Exit:
    return repeated(arguments, lambda: _inspect(arguments)) if arguments.action == "inspect" else _verify(arguments)


def _inspect(arguments: argparse.Namespace) -> Exit:
    """Print the journal up to the first damage; then raise Failed if there is any."""
    seen = _read(arguments.directory, lambda directory: survey(directory, LocalDisk(), entries=arguments.entries))
    if not seen.segments and seen.damage is None:
        raise Failed(f"there is no journal in {arguments.directory}", exit=Exit.INVALID)
    if arguments.json:
        print(json.dumps(_flat(seen, entries=arguments.entries), indent=2, ensure_ascii=False))
    elif arguments.entries:
        _print_entries(seen.entries)
    else:
        _print_segments(seen.segments)
    if seen.damage is not None:
        raise Failed(_text_of(seen.damage), exit=Exit.INVALID)
    return Exit.OK


def _verify(arguments: argparse.Namespace) -> Exit:
    """Check the journal as a starting node does, but without the snapshots; print a summary."""
    try:
        replay, read = _read(arguments.directory, lambda directory: read_journal(directory, LocalDisk()))
    except ConfigurationError as error:
        raise Failed(_text_of(error), exit=Exit.INVALID) from error
    if not read:
        raise Failed(f"there is no journal in {arguments.directory}", exit=Exit.INVALID)
    if arguments.json:
        print(json.dumps(_summary_as_json(replay, read)))
    else:
        print(f"ok: {'; '.join(_summary(replay, read))}")
    return Exit.OK


def _read(directory: str, look: Callable[[Path], T]) -> T:
    for _ in range(_TRIES):
        try:
            return look(Path(directory))
        except FileNotFoundError as error:
            # A running node has removed a segment meanwhile, so try again. Or the directory does not exist.
            gone = error
        except OSError as error:
            raise Failed(f"{directory} cannot be read: {error.strerror}", exit=Exit.INVALID) from error
    raise Failed(f"{directory} cannot be read: {gone.strerror or gone}", exit=Exit.INVALID) from gone


def _text_of(error: ConfigurationError) -> str:
    # Without the setting data_dir, which this command does not have.
    return str(error).removeprefix(f"{error.field}: ")


def _summary(replay: Replay, read: list[SegmentRead]) -> list[str]:
    batches = replay.batches - read[0].first_batch + 1
    size = sum(segment.size for segment in read)
    parts = [f"{_count(len(read), 'segment')}, {_count(batches, 'batch', 'batches')}, {size} bytes"]
    if replay.snapshot:
        parts.append(f"goes on from a snapshot of entry {replay.snapshot} or a later one")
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
    return f"{_count(size, 'byte')} of an unfinished batch at the end"


def _count(number: int, one: str, many: str = "") -> str:
    return f"{number} {one if number == 1 else many or one + 's'}"


def _print_segments(segments: list[SegmentSurvey]) -> None:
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


def _print_entries(entries: list[EntrySurvey]) -> None:
    rows = [(entry.index, entry.term, entry.bytes, entry.state or None, _commands(entry)) for entry in entries]
    print_table(("index", "term", "bytes", "state", "commands"), rows)


def _commands(entry: EntrySurvey) -> str:
    if entry.problem:
        return entry.problem
    counts: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for name, size in entry.commands:
        counts[name] += 1
        sizes[name] += size
    texts = [f"{name}{f' x{count}' if count > 1 else ''} ({sizes[name]} B)" for name, count in counts.items()]
    return ", ".join(texts) or "no-op"


def _flat(seen: JournalSurvey, *, entries: bool) -> dict[str, Any]:
    flat: dict[str, Any] = {"segments": [attrs.asdict(segment) for segment in seen.segments]}
    if entries:
        flat["entries"] = [attrs.asdict(entry) for entry in seen.entries]
    return flat
