"""
Reads the state in a data directory: its newest intact snapshot, and the whole log after that.

A recovery, its dry run and the check of a backup all use this, so they agree on what is usable. It changes nothing and
takes no lock.
"""

from collections.abc import Sequence
from pathlib import Path

import attrs
from msgspec.structs import replace

from pydrm.core.codec import CodecError, decode_entry
from pydrm.core.commands.nodes import Renew
from pydrm.core.commands.request import Request
from pydrm.core.decide.protocol import PROTOCOL, exceeds
from pydrm.core.machine import apply
from pydrm.core.state.state import State
from pydrm.engine.disk.data_directory import IDENTITY, Identity, read_identity
from pydrm.engine.disk.disk import Disk
from pydrm.engine.disk.entries import REGULAR, Entry
from pydrm.engine.disk.journal import Journal
from pydrm.engine.disk.replay import Replay, SegmentRead, read_journal
from pydrm.engine.disk.restore import SnapshotReader
from pydrm.engine.disk.segment_format import JournalDamaged
from pydrm.engine.disk.snapshots import SnapshotDamaged, SnapshotHeader, snapshots_in
from pydrm.errors import ConfigurationError, Outdated
from pydrm.text.doc_pages import see


@attrs.frozen
class StoredState:
    """
    The content of a data directory.

    Attributes:
        state: Includes all entries of the log, committed or not.
        base: (index, term) of the snapshot that was read; None if there was none.
        entries, uncommitted: How many entries after that were applied, and how many of these were not known to be
            committed.
        passed_over: The error for each damaged snapshot that was skipped.
        written_at: The Unix time of the last lease renewal; None if none is recorded. Unlike the times of the files,
            it survives copying.
    """

    path: Path
    identity: Identity
    replay: Replay
    segments: list[SegmentRead]
    state: State
    base: tuple[int, int] | None
    entries: int
    uncommitted: int
    passed_over: tuple[str, ...]
    written_at: float | None


def read_stored_state(path: Path, disk: Disk) -> StoredState:
    """
    Read the data directory *path*.

    Raises:
        ConfigurationError: It is incomplete, damaged, or from a newer version.
        FileNotFoundError: It doesn't exist, or the node that uses it has removed a file in the meantime.
        OSError: It cannot be read.
    """
    # The log comes first. A running node could otherwise compact it beyond the snapshot that was read.
    try:
        replay, segments = read_journal(path, disk)
    except JournalDamaged as error:
        raise _damaged(error.damage) from error
    if not segments:
        raise _unusable(f"no write-ahead log found in {path}")
    if (identity := read_identity(path, disk)) is None:
        raise _damaged(f"{path / IDENTITY} is missing")
    heading, state, passed_over = _newest_good(path, disk, identity)
    base = (heading.index, heading.term) if heading is not None else None
    try:
        replay.check_snapshot(base)
    except ValueError as error:
        # The real cause may be a damaged snapshot that the journal continues from.
        raise _damaged(*passed_over, JournalDamaged(segments[0].path, 0, str(error)).damage) from error

    journal = Journal(replay=replace(replay, entries=replay.entries.copy()))
    if base is not None:
        journal.align(*base)
    entries = journal[1:]
    for entry in entries:
        for request in _requests(entry, path):
            apply(state, request)
    _check(state, heading, identity.cluster_id, path)
    return StoredState(
        path=path,
        identity=identity,
        replay=replay,
        segments=segments,
        state=state,
        base=base,
        entries=len(entries),
        uncommitted=min(max(journal.last_index - journal.getRaftCommitIndex(), 0), len(entries)),
        passed_over=tuple(passed_over),
        # The state has the clocks of running nodes only.
        written_at=(state.wall_ms or _last_renewal_ms(replay, path)) / 1000 or None,
    )


def _newest_good(path: Path, disk: Disk, identity: Identity) -> tuple[SnapshotHeader | None, State, list[str]]:
    """Read the newest intact snapshot, as a node does at startup. Also returns the errors of newer ones."""
    passed_over: list[str] = []
    for snapshot in reversed(snapshots_in(path, disk)):
        reader = SnapshotReader(disk, snapshot)
        try:
            for _ in reader.steps():
                pass
        except SnapshotDamaged as error:
            passed_over.append(str(error).removeprefix(f"{error.field}: "))
            continue
        except Outdated as error:
            raise _too_new(path) from error
        # An identical replica discards the snapshots of other clusters.
        if reader.heading.cluster_id == identity.cluster_id or not identity.host:
            return reader.heading, reader.state, passed_over
    return None, State(), passed_over


def _requests(entry: Entry, path: Path) -> Sequence[Request]:
    command, index, _ = entry
    try:
        return decode_entry(command[1:]) if command[:1] == REGULAR else ()
    except CodecError as error:
        raise _unusable(f"entry {index} of the journal in {path}: {error}. Use the version that wrote it") from error


def _check(state: State, heading: SnapshotHeader | None, cluster_id: str, path: Path) -> None:
    """Check that the state belongs to the directory's cluster, or to an interrupted recovery of it."""
    settings = state.settings
    if exceeds(settings):
        raise _too_new(path)
    if heading is not None and heading.cluster_id != cluster_id and not (settings is not None and settings.recovering):
        raise _unusable(f"a snapshot in {path} belongs to cluster {heading.cluster_id}, its identity to {cluster_id}")


def _last_renewal_ms(replay: Replay, path: Path) -> int:
    commands = (request.command for entry in reversed(replay.entries) for request in _requests(entry, path))
    return next((command.wall_ms for command in commands if isinstance(command, Renew)), 0)


def _damaged(*damages: str) -> ConfigurationError:
    return _unusable(f"{'; '.join(damages)}. The state in this directory is unusable; {see('voters')}")


def _too_new(path: Path) -> ConfigurationError:
    return _unusable(
        f"{path} needs a protocol above {PROTOCOL}, the newest of this pydrm. Use the version that wrote it"
    )


def _unusable(message: str) -> ConfigurationError:
    return ConfigurationError(message, field="data_dir")
