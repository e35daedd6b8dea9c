import json
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.commands.nodes import Drain, Renew
from pydrm.core.commands.request import Request
from pydrm.engine.disk.journal import Journal, open_journal
from pydrm.engine.disk.local_disk import LocalDisk
from tests.engine.voter_data import lay_out, opened_as_a

NO_OP = b"\x01"


class SmallSegments(LocalDisk):
    segment_bytes = 1


def entry(*commands: Renew | Drain) -> bytes:
    return b"\x00" + encode_entry([encode_request(Request(command)) for command in commands])


RENEW_BYTES = len(encode_request(Request(Renew("a", 1, 7, 2000))))
DRAIN_BYTES = len(encode_request(Request(Drain("a", 1))))
BOTH_BYTES = 2 + 2 * RENEW_BYTES + DRAIN_BYTES


def sync(journal: Journal) -> None:
    journal.write(journal.take_batch())


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The journal of a follower whose second entry the next leader replaced; each batch has a segment of its own."""
    journal = open_journal(tmp_path, SmallSegments(), begun=False, base=None)
    journal.add(NO_OP, 1, 0)
    journal.setCurrentTerm(3, "c")
    journal.add(entry(Renew("a", 1, 7, 2000), Renew("b", 2, 7, 2000), Drain("a", 1)), 2, 3)
    sync(journal)
    journal.deleteEntriesFrom(1)
    journal.setCurrentTerm(4, None)
    journal.add(entry(Drain("b", 2)), 2, 4)
    journal.add(b"\x00\x93of a newer version", 3, 4)
    journal.setRaftCommitIndex(2)
    sync(journal)
    journal.close()
    return tmp_path


@pytest.fixture
def voter(tmp_path: Path) -> Path:
    """A complete data directory with two segments."""
    lay_out(tmp_path, SmallSegments())
    directory = opened_as_a(tmp_path, SmallSegments())
    directory.open_journal(None)
    directory.journal.setCurrentTerm(4, None)
    sync(directory.journal)
    directory.close()
    return tmp_path


def first(directory: Path) -> Path:
    return directory / "journal-00000000000000000001"


def second(directory: Path) -> Path:
    return directory / "journal-00000000000000000002"


def test_a_journal_is_shown_segment_by_segment(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    sizes = [first(directory).stat().st_size, second(directory).stat().st_size]

    assert main(["wal", "inspect", str(directory)]) == Exit.OK

    assert capsys.readouterr().out.splitlines() == [
        "SEGMENT  BYTES  BATCHES  ENTRIES  TERMS  CUTS  TERM  VOTE  COMMIT",
        f"1        {sizes[0]}    1        1-2      0-3    0     3     c     -",
        f"2        {sizes[1]}    1        2-3      4      1     4     -     2",
    ]


def test_journal_listing_includes_truncated_entries(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["wal", "inspect", str(directory), "--entries"]) == Exit.OK

    lines = capsys.readouterr().out.splitlines()
    assert [line.split(maxsplit=4)[:4] for line in lines] == [
        ["INDEX", "TERM", "BYTES", "STATE"],
        ["1", "0", "1", "committed"],
        ["2", "3", str(BOTH_BYTES), "cut"],
        ["2", "4", str(2 + DRAIN_BYTES), "committed"],
        ["3", "4", "20", "-"],
    ]
    assert [line.split(maxsplit=4)[4] for line in lines[:4]] == [
        "COMMANDS",
        "no-op",
        f"Renew x2 ({2 * RENEW_BYTES} B), Drain ({DRAIN_BYTES} B)",
        f"Drain ({DRAIN_BYTES} B)",
    ]
    assert "an entry of the log cannot be read" in lines[4]


def test_json_has_everything(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["wal", "inspect", str(directory), "--json", "--entries"]) == Exit.OK

    shown = json.loads(capsys.readouterr().out)
    assert shown["segments"][1] == {
        "file": "journal-00000000000000000002",
        "first_batch": 2,
        "term": 4,
        "voted_for": None,
        "commit_index": 2,
        "bytes": second(directory).stat().st_size,
        "torn": 0,
        "batches": 1,
        "entries": [2, 3],
        "terms": [4, 4],
        "cuts": 1,
    }
    assert shown["entries"][1] == {
        "index": 2,
        "term": 3,
        "bytes": BOTH_BYTES,
        "segment": 1,
        "commands": [["Renew", RENEW_BYTES], ["Renew", RENEW_BYTES], ["Drain", DRAIN_BYTES]],
        "problem": "",
        "state": "cut",
    }


def test_json_has_the_entries_only_with_the_option(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["wal", "inspect", str(directory), "--json"]) == Exit.OK

    assert list(json.loads(capsys.readouterr().out)) == ["segments"]


def test_entries_replaced_by_a_snapshot_are_shown_as_truncated(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Committed entries keep their state: they are in the snapshot."""
    journal = open_journal(tmp_path, LocalDisk(), begun=False, base=None)
    for index in (1, 2, 3):
        journal.add(NO_OP, index, 1)
    journal.setRaftCommitIndex(2)
    sync(journal)
    journal.reset(50, 2)
    journal.add(NO_OP, 51, 2)
    sync(journal)

    assert main(["wal", "inspect", str(tmp_path), "--entries", "--json"]) == Exit.OK
    shown = json.loads(capsys.readouterr().out)

    assert [(seen["index"], seen["state"]) for seen in shown["entries"]] == [
        (1, "committed"),
        (2, "committed"),
        (3, "cut"),
        (51, ""),
    ]
    assert shown["segments"][0]["commit_index"] == 50


def test_verify_summarizes_a_good_directory(voter: Path, capsys: pytest.CaptureFixture[str]) -> None:
    size = first(voter).stat().st_size + second(voter).stat().st_size

    assert main(["wal", "verify", str(voter)]) == Exit.OK

    assert capsys.readouterr().out.splitlines() == [
        f"ok: 2 segments, 2 batches, {size} bytes; entries 1 to 6; term 4, no vote",
        "content     3 resources, from node a",
        "last entry  unknown",
    ]


def test_a_directory_in_use_can_be_read_and_is_not_changed(voter: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """An unfinished batch at the end is no damage: the running node is writing it."""
    lock = LocalDisk().lock(voter)
    with second(voter).open("ab") as file:
        file.write(b"BTCH")
    (voter / "journal-00000000000000000003.new").write_bytes(b"half")
    before = {path.name: path.read_bytes() for path in voter.iterdir()}

    codes = [main(["wal", action, str(voter)]) for action in ("inspect", "verify")]

    out = capsys.readouterr().out
    lock.release()
    assert codes == [Exit.OK, Exit.OK]
    assert "\n4 bytes of an unfinished batch at the end of journal-00000000000000000002\n" in out
    assert "; 4 bytes of an unfinished batch at the end\n" in out
    assert {path.name: path.read_bytes() for path in voter.iterdir()} == before


@pytest.mark.parametrize("action", ["inspect", "verify"])
def test_damage_is_named_with_file_and_offset(action: str, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data = bytearray(first(directory).read_bytes())
    data[-1] ^= 1
    first(directory).write_bytes(data)

    assert main(["wal", action, str(directory)]) == Exit.INVALID

    output = capsys.readouterr()
    assert output.err.startswith(f"pydrm wal: {first(directory)} is damaged at offset 51: ")
    assert ("SEGMENT" in output.out) is (action == "inspect")


@pytest.mark.parametrize("action", ["inspect", "verify"])
def test_a_missing_segment_is_named(action: str, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    journal = open_journal(directory, SmallSegments(), begun=True, base=None)
    journal.add(NO_OP, 4, 4)
    sync(journal)
    journal.close()
    second(directory).unlink()

    assert main(["wal", action, str(directory)]) == Exit.INVALID

    assert "journal-00000000000000000003 is damaged at offset 0: a segment is missing" in capsys.readouterr().err


@pytest.mark.parametrize("action", ["inspect", "verify"])
def test_a_directory_without_a_journal_is_an_error(
    action: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").touch()

    codes = [main(["wal", action, str(tmp_path / name)]) for name in (".", "nowhere", "file")]

    assert codes == [Exit.INVALID] * 3
    assert capsys.readouterr().err.splitlines() == [
        f"pydrm wal: no write-ahead log found in {tmp_path}",
        f"pydrm wal: {tmp_path / 'nowhere'} cannot be read: No such file or directory",
        f"pydrm wal: {tmp_path / 'file'} cannot be read: Not a directory",
    ]


def test_reading_starts_again_if_a_segment_is_removed_meanwhile(
    voter: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The running node has made a snapshot."""
    main(["recover", "--force-new-cluster", str(voter)])
    read = LocalDisk.read

    def read_late(disk: LocalDisk, file: Path) -> bytes | None:
        file.unlink() if file == first(voter) else None
        return read(disk, file)

    monkeypatch.setattr(LocalDisk, "read", read_late)

    assert main(["wal", "verify", str(voter)]) == Exit.OK
    out = capsys.readouterr().out
    assert "ok: 1 segment, " in out
    assert "; continues from a snapshot of entry 7 or later; no entries; " in out


def test_verify_prints_json(voter: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["wal", "verify", str(voter), "--json"]) == Exit.OK

    summary = json.loads(capsys.readouterr().out)
    assert (summary["ok"], summary["segments"], summary["term"]) == (True, 2, 4)
