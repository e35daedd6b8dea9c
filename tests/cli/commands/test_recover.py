"""`pydrm recover`: its output and exit codes. tests/engine/disk/test_recovery.py tests the recovery itself."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.engine.disk.local_disk import LocalDisk
from tests.engine.voter_data import LOST_ID, lay_out


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The data directory of node a, whose peers b and c are lost."""
    lay_out(tmp_path, LocalDisk())
    return tmp_path


def content(directory: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in directory.iterdir()}


def test_dry_run_without_the_flag(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = content(directory)

    assert main(["recover", str(directory)]) == Exit.USAGE

    assert content(directory) == before
    shown = capsys.readouterr()
    assert shown.out == ""
    assert shown.err.splitlines()[0] == (
        f"pydrm recover: this creates a new cluster from the data in {directory}, and cannot be undone."
    )
    assert f"pydrm recover --force-new-cluster {directory}" in shown.err


def test_with_the_flag_it_prints_what_it_did_and_the_next_steps(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["recover", "--force-new-cluster", str(directory)]) == Exit.OK

    identity = json.loads((directory / "identity.json").read_text())
    assert identity["cluster_id"] != LOST_ID
    assert capsys.readouterr().out.splitlines() == [
        "read        the beginning of the log, and 5 entries after it (1 not known to be committed)",
        "wrote       a snapshot as of entry 7, with 3 resources; the next fencing token is 4294967306",
        f"cluster     {identity['cluster_id']}; before: {LOST_ID}",
        "voters      a; no longer voters: b, c",
        "",
        "Next:",
        "  1. Empty the data directories of all other nodes, including workers: b, c.",
        "  2. Start a. For 2 s it assigns no resources: an old lease may still be valid.",
        "  3. Start the other nodes with their old settings; they follow a.",
        "  4. pydrm nodes add b",
        "  5. pydrm nodes add c",
    ]


def test_the_longest_lease_is_waited_for(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["recover", "--force-new-cluster", "--longest-lease", "60", str(directory)]) == Exit.OK

    assert "  2. Start a. For 60 s it assigns no resources: an old lease may still be valid." in capsys.readouterr().out


def test_the_directory_of_a_running_node_is_refused(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lock = LocalDisk().lock(directory)

    assert main(["recover", "--force-new-cluster", str(directory)]) == Exit.INVALID
    lock.release()

    assert capsys.readouterr().err.startswith(f"pydrm recover: {directory} is in use by process ")


def test_a_missing_directory_is_refused_and_not_made(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["recover", "--force-new-cluster", str(tmp_path / "nothing")]) == Exit.INVALID

    assert capsys.readouterr().err == f"pydrm recover: there is no node data in {tmp_path / 'nothing'}\n"
    assert list(tmp_path.iterdir()) == []


def test_a_damaged_journal_is_named_with_its_offset(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    journal = directory / "journal-00000000000000000001"
    journal.write_bytes(b"x" + journal.read_bytes()[1:])

    assert main(["recover", "--force-new-cluster", str(directory)]) == Exit.INVALID

    assert f"pydrm recover: {journal} is damaged at offset 0" in capsys.readouterr().err


def test_the_result_is_printed_as_json(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["recover", "--force-new-cluster", "--json", str(directory)]) == Exit.OK

    done = json.loads(capsys.readouterr().out)
    assert (done["node"], done["former_id"], done["lost_voters"]) == ("a", LOST_ID, ["b", "c"])
