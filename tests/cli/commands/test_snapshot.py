"""`pydrm snapshot`: shows good snapshots, damaged ones, and those with a wrong digest."""

import json
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.core.sections import Section
from pydrm.core.snapshot import take
from pydrm.core.state.state import State
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.snapshots import SnapshotHeader, Snapshots, encoded
from tests.core.build import Cluster, add, cluster


def write(directory: Path, state: State, index: int, *, digest: str = "") -> Path:
    snapshots = Snapshots(directory, LocalDisk())
    picture = take(state)
    file = snapshots.create(index, 2)
    for piece in encoded(SnapshotHeader("orders-1", index, 2, digest or f"{state.digest:032x}", picture.head), picture):
        file.write(piece)
    file.commit()
    return snapshots.add(index, 2).path


@pytest.fixture
def machine() -> Cluster:
    return cluster("a", "b", resources=["r1", "r2"])


@pytest.fixture
def directory(tmp_path: Path, machine: Cluster) -> Path:
    """A data directory with two snapshots, and one that is being written."""
    write(tmp_path, machine.state, 7)
    machine.apply(add("r3"))
    write(tmp_path, machine.state, 9)
    (tmp_path / "snapshot-00000000000000000011-2.new").write_bytes(b"pyd")
    return tmp_path


def older(directory: Path) -> Path:
    return directory / "snapshot-00000000000000000007-2"


def newer(directory: Path) -> Path:
    return directory / "snapshot-00000000000000000009-2"


def test_snapshots_are_listed_one_per_line(
    directory: Path, machine: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    before = sorted(directory.iterdir())

    assert main(["snapshot", str(directory)]) == Exit.OK

    lines = capsys.readouterr().out.splitlines()
    head = "INDEX  TERM  BYTES  STATE  CLUSTER   VOTERS       PROTOCOL  NODES  RESOURCES  DIGEST"
    assert lines[0].split() == head.split()
    assert [line.split()[:2] for line in lines[1:3]] == [["7", "2"], ["9", "2"]]
    size, digest = newer(directory).stat().st_size, f"{machine.digest:032x}"[:8]
    assert lines[2].split()[2:] == [str(size), "good", "orders-1", *"abcdef", "1", "2", "3", digest]
    assert lines[3:] == ["", f"in {directory}: {older(directory).name}, {newer(directory).name}"]
    assert sorted(directory.iterdir()) == before


def test_json_has_everything(directory: Path, machine: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["snapshot", str(directory), "--json"]) == Exit.OK

    shown = json.loads(capsys.readouterr().out)
    assert list(shown) == ["snapshots"]
    assert shown["snapshots"][1] == {
        "file": newer(directory).name,
        "index": 9,
        "term": 2,
        "bytes": newer(directory).stat().st_size,
        "good": True,
        "damage": "",
        "cluster_id": "orders-1",
        "voters": {name: f"replica-{name}" for name in "abcdef"},
        "protocol": 1,
        "recovering": False,
        "nodes": 2,
        "resources": 3,
        "digest": f"{machine.digest:032x}",
    }


def test_records_come_from_the_newest_good_snapshot(
    directory: Path, machine: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    machine.apply(add("r4"))
    damaged = write(directory, machine.state, 10)
    damaged.write_bytes(damaged.read_bytes()[:-1])

    assert main(["snapshot", str(directory), "--records", "--json"]) == Exit.INVALID
    records = json.loads(capsys.readouterr().out)["records"]
    assert main(["snapshot", str(directory), "--records"]) == Exit.INVALID
    lines = capsys.readouterr().out.splitlines()

    r3 = {"id": "r3", "kind": "websocket", "holder": "a", "token": machine.token("r3"), "phase": "held"}
    assert [record["id"] for record in records] == ["r1", "r2", "r3"]
    assert records[2] == r3
    assert lines[0].split() == ["ID", "KIND", "HOLDER", "TOKEN", "PHASE"]
    assert lines[3].split() == [str(value) for value in r3.values()]


def test_a_damaged_snapshot_is_listed_and_named_with_its_offset(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    newer(directory).write_bytes(newer(directory).read_bytes()[:-1])

    assert main(["snapshot", str(directory)]) == Exit.INVALID

    shown = capsys.readouterr()
    assert [line.split()[3] for line in shown.out.splitlines()[1:3]] == ["good", "DAMAGED"]
    assert shown.err.startswith(f"pydrm snapshot: {newer(directory)} is damaged at offset ")


@pytest.mark.parametrize("what", ["records", "whole"])
def test_snapshot_with_a_wrong_digest_is_invalid(
    directory: Path, machine: Cluster, capsys: pytest.CaptureFixture[str], what: str
) -> None:
    """The checksums of the file are right: the node wrote a wrong state."""
    if what == "records":
        machine.state.records.digest += 1
        bad = write(directory, machine.state, 10)
        problem = f"the digest of {Section.RECORDS.value} does not match its records"
    else:
        bad = write(directory, machine.state, 10, digest="0" * 32)
        problem = "state digest mismatch"

    assert main(["snapshot", str(directory)]) == Exit.INVALID

    assert capsys.readouterr().err == f"pydrm snapshot: {bad} is inconsistent: {problem}\n"


def test_a_directory_without_snapshots_is_an_error(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["snapshot", str(tmp_path)]) == Exit.INVALID
    assert main(["snapshot", str(tmp_path / "nothing")]) == Exit.INVALID

    assert capsys.readouterr().err.splitlines() == [
        f"pydrm snapshot: no snapshot found in {tmp_path}",
        f"pydrm snapshot: {tmp_path / 'nothing'} cannot be read: No such file or directory",
    ]
