"""`pydrm recover`: its output and exit codes. tests/engine/disk/test_recovery.py tests the recovery itself."""

import json
import time
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.core.commands.nodes import Renew, Resign
from pydrm.core.commands.settings import Form
from pydrm.engine.disk.local_disk import LocalDisk
from tests.engine.voter_data import LOG, LOST_ID, TTL_MS, VOTERS, lay_out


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
    assert shown.out.splitlines() == ["content     3 resources, from node a", "last entry  unknown"]
    assert shown.err.splitlines()[0] == (
        f"pydrm recover: this creates a new cluster from the data in {directory}, and cannot be undone."
    )
    assert f"pydrm recover --force-new-cluster {directory}" in shown.err


def test_with_the_flag_it_prints_what_it_did_and_the_next_steps(
    directory: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pydrm.system.clock.SystemClock.wall", lambda self: 1_800_000_000.0)

    assert main(["recover", "--force-new-cluster", str(directory)]) == Exit.OK

    identity = json.loads((directory / "identity.json").read_text())
    assert identity["cluster_id"] != LOST_ID
    assert capsys.readouterr().out.splitlines() == [
        "read        the beginning of the log, and 5 entries after it (1 not known to be committed)",
        "wrote       a snapshot as of entry 7, with 3 resources; the next fencing token is 1800000000000000",
        f"cluster     {identity['cluster_id']}; before: {LOST_ID}",
        "voters      a; no longer voters: b, c",
        "",
        "Next:",
        "  1. Stop all other nodes, and keep them from starting, even at boot: b, c.",
        "     If a quorum of old voters runs, now or later, both clusters hold every resource.",
        "  2. Start a. For 2 s it assigns no resources: an old lease may still be valid.",
        "  3. Bring the others back one at a time: move the data directory aside, then start with the old settings.",
        "  4. When b has joined, run on a: pydrm nodes add b",
        "  5. When c has joined, run on a: pydrm nodes add c",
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


CHECKS = (["wal", "verify"], ["recover"])


@pytest.mark.parametrize("pattern", ["snapshot-*", "journal-*", "identity.json"])
@pytest.mark.parametrize("is_missing", [False, True])
def test_checks_reject_what_the_recovery_rejects(
    directory: Path, pattern: str, is_missing: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    main(["recover", "--force-new-cluster", str(directory)])  # the log now continues from a snapshot
    [file] = directory.glob(pattern)
    file.unlink() if is_missing else file.write_bytes(file.read_bytes()[:20])
    before = content(directory)

    assert [main([*check, str(directory)]) for check in CHECKS] == [Exit.INVALID] * 2

    assert content(directory) == before
    assert "nodes replace" not in capsys.readouterr().err
    assert main(["recover", "--force-new-cluster", str(directory)]) == Exit.INVALID


@pytest.mark.parametrize("check", CHECKS, ids=" ".join)
@pytest.mark.parametrize("end", [(), (Resign("a", 1),)], ids=["killed", "stopped"])
def test_checks_print_the_resources_and_the_age_of_the_last_entry(
    tmp_path: Path, check: list[str], end: tuple[Resign, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    """The files themselves are new, as those of a copy may be."""
    then = int(time.time()) - 5 * 3600
    renewals = [Renew("a", 1, count, TTL_MS, wall_ms=at * 1000) for count, at in [(1, then - 3600), (2, then)]]
    lay_out(tmp_path, LocalDisk(), *LOG, *renewals, *end)

    main([*check, str(tmp_path)])
    assert "3 resources, from node a\nlast entry  5 h ago, at " in capsys.readouterr().out

    main([*check, str(tmp_path), "--json"])
    shown = json.loads(capsys.readouterr().out)
    assert (shown["resources"], shown["written_at"], shown["recoverable"]) == (3, then, True)


def test_directory_without_a_vote_is_intact_but_not_recoverable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lay_out(tmp_path, LocalDisk(), Form(LOST_ID, VOTERS[1:], TTL_MS), committed=2)

    assert [main([*check, str(tmp_path)]) for check in CHECKS] == [Exit.OK, Exit.INVALID]

    assert all("a has no vote" in output for output in capsys.readouterr())
