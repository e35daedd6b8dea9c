"""`pydrm snapshot`: list and verify the snapshots in a data directory. Read-only; takes no lock."""

import argparse
from pathlib import Path
from typing import Any

import attrs

from pydrm.cli.commands.wal import read_retrying, without_field
from pydrm.cli.exits import Exit, Failed
from pydrm.cli.listing import repeated
from pydrm.cli.options import add_watch
from pydrm.cli.output.results import print_json
from pydrm.cli.output.tables import print_table
from pydrm.core import invariants
from pydrm.core.sections import Section
from pydrm.core.state.records.assignments import Assignment
from pydrm.core.state.state import State
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.restore import SnapshotReader
from pydrm.engine.disk.snapshots import Snapshot, SnapshotHeader, snapshots_in
from pydrm.errors import ConfigurationError

_DIGEST_SHOWN = 8


@attrs.frozen
class _Checked:
    """
    A snapshot that was read and checked.

    Attributes:
        heading: None if the snapshot cannot be read to its end.
        damage: A description of the first error found, or "".
    """

    snapshot: Snapshot
    heading: SnapshotHeader | None
    damage: str


def configure_snapshot(parser: argparse.ArgumentParser) -> None:
    parser.description = "List and verify the snapshots in a data directory. Read-only; safe while the node is running."
    parser.add_argument("directory", metavar="DATA_DIR")
    parser.add_argument(
        "--records", action="store_true", help="list the resources in the latest valid snapshot instead"
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    add_watch(parser)


def run_snapshot(arguments: argparse.Namespace) -> Exit:
    return repeated(arguments, lambda: _list(arguments))


def _list(arguments: argparse.Namespace) -> Exit:
    """Print the snapshots, or the resources in the newest good one; then raise Failed if any snapshot is damaged."""
    snapshots, state = read_retrying(arguments.directory, _check_all)
    if not snapshots:
        raise Failed(f"no snapshot found in {arguments.directory}", exit=Exit.INVALID)
    records = _records(state) if arguments.records and state is not None else []
    if arguments.json:
        shown: dict[str, Any] = {"snapshots": [_flat(one) for one in snapshots]}
        if arguments.records:
            shown["records"] = records
        print_json(shown)
    elif arguments.records:
        head = ("id", "kind", "holder", "token", "phase")
        print_table(head, [tuple(record[name] for name in head) for record in records])
    else:
        _print_snapshots(snapshots)
    damages = [one.damage for one in snapshots if one.damage]
    if damages:
        raise Failed("\n".join(damages), exit=Exit.INVALID)
    return Exit.OK


def _check_all(directory: Path) -> tuple[list[_Checked], State | None]:
    """Read all snapshots in *directory*; return them, oldest first, and the state of the latest valid one."""
    snapshots, newest = [], None
    for snapshot in snapshots_in(directory, LocalDisk()):
        one, state = _check(snapshot)
        snapshots.append(one)
        newest = state or newest
    return snapshots, newest


def _check(snapshot: Snapshot) -> tuple[_Checked, State | None]:
    """Read and check *snapshot*; also return its state if it is complete and all digests match."""
    snapshot_reader = SnapshotReader(LocalDisk(), snapshot)
    try:
        for _ in snapshot_reader.steps():
            pass
    except ConfigurationError as error:
        return _Checked(snapshot, None, without_field(error)), None
    wrong = invariants.verify(snapshot_reader.state)
    if f"{snapshot_reader.state.digest:032x}" != snapshot_reader.heading.digest:
        wrong.append("state digest mismatch")
    if wrong:
        return _Checked(snapshot, snapshot_reader.heading, f"{snapshot.path} is inconsistent: {'; '.join(wrong)}"), None
    return _Checked(snapshot, snapshot_reader.heading, ""), snapshot_reader.state


def _flat(one: _Checked) -> dict[str, Any]:
    snapshot, heading = one.snapshot, one.heading
    flat: dict[str, Any] = {
        "file": snapshot.path.name,
        "index": snapshot.index,
        "term": snapshot.term,
        "bytes": snapshot.size,
        "good": not one.damage,
        "damage": one.damage,
    }
    if heading is not None:
        settings = heading.head.settings
        flat |= {
            "cluster_id": heading.cluster_id,
            "voters": {voter.name: voter.replica_id for voter in settings.voters} if settings else {},
            "protocol": settings.protocol if settings else None,
            "recovering": settings.recovering if settings else False,
            "nodes": heading.head.counts.get(Section.NODES, 0),
            "resources": heading.head.counts.get(Section.RECORDS, 0),
            "digest": heading.digest,
        }
    return flat


def _print_snapshots(snapshots: list[_Checked]) -> None:
    # Omit the file name to keep lines short; it only repeats the index and the term.
    head = ("index", "term", "bytes", "state", "cluster", "voters", "protocol", "nodes", "resources", "digest")
    rows = []
    for one in snapshots:
        flat = _flat(one)
        rows.append(
            (
                flat["index"],
                flat["term"],
                flat["bytes"],
                "good" if flat["good"] else "DAMAGED",
                flat.get("cluster_id"),
                " ".join(flat["voters"]) if "voters" in flat else None,
                flat.get("protocol"),
                flat.get("nodes"),
                flat.get("resources"),
                flat["digest"][:_DIGEST_SHOWN] if "digest" in flat else None,
            )
        )
    print_table(head, rows)
    print(f"\nin {snapshots[0].snapshot.path.parent}: " + ", ".join(one.snapshot.path.name for one in snapshots))


def _records(state: State) -> list[dict[str, Any]]:
    """Return the assignments, sorted by id."""
    return [_record(state, assignment) for _, assignment in sorted(state.assignments.items())]


def _record(state: State, assignment: Assignment) -> dict[str, Any]:
    holder = assignment.holder
    return {
        "id": assignment.resource,
        "kind": state.records[assignment.resource].definition.kind,
        "holder": holder.node if holder else None,
        "token": holder.token if holder else None,
        "phase": assignment.phase.value,
    }
