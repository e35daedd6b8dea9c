"""`LocalDisk`: durable writes and exclusive directory locks."""

import errno
import fcntl
import os
import stat
import sys
from pathlib import Path

import pytest

from pydrm.engine.disk import local_disk
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.errors import ConfigurationError
from tests.support.small_disk import run_on_small_disk


@pytest.fixture(autouse=True)
def _without_full_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sync with `os.fsync` on macOS too, because the tests replace that."""
    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


# --- the lock --------------------------------------------------------------------------------------------------------


def test_directory_is_created_with_owner_only_permissions(tmp_path: Path):
    """The directory has the cluster's state."""
    directory = tmp_path / "some" / "node"

    LocalDisk().lock(directory)

    assert mode(directory) == 0o700
    assert mode(directory / "lock") == 0o600


@pytest.mark.parametrize("kind", ["nfs4", "smb3", "virtiofs", "beegfs", "fuse.glusterfs", "fuse.juicefs"])
def test_network_directory_lock_does_not_prove_that_the_last_process_exited(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """A restart waits for the old lease then."""
    monkeypatch.setattr(local_disk, "_file_system", lambda directory: kind)

    assert LocalDisk().lock(tmp_path).name == ""


def test_second_opener_is_rejected_with_the_holders_pid(tmp_path: Path):
    """Two processes on one journal would have two votes."""
    first = LocalDisk().lock(tmp_path)

    with pytest.raises(ConfigurationError, match=f"in use by process {os.getpid()}; give each node") as rejection:
        LocalDisk().lock(tmp_path)
    assert rejection.value.field == "data_dir"

    first.release()
    LocalDisk().lock(tmp_path).release()


def test_a_refused_opener_leaves_the_lock_with_its_holder(tmp_path: Path):
    """Closing the second descriptor must not unlock the first, as it would with POSIX record locks."""
    LocalDisk().lock(tmp_path)

    for _ in range(2):
        with pytest.raises(ConfigurationError, match=str(os.getpid())):
            LocalDisk().lock(tmp_path)


@pytest.mark.parametrize(("platform", "deleted"), [("linux", "file"), ("linux", "directory"), ("darwin", "file")])
def test_lock_outlasts_deletion(platform: str, deleted: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    if platform == "linux" != sys.platform:
        pytest.skip("needs Linux")
    monkeypatch.setattr(sys, "platform", platform)
    first = LocalDisk().lock(tmp_path / "data")

    (tmp_path / "data" / "lock").unlink()
    if deleted == "directory":
        (tmp_path / "data").rmdir()

    with pytest.raises(ConfigurationError, match="is in use by another process"):
        LocalDisk().lock(tmp_path / "data")
    first.release()
    LocalDisk().lock(tmp_path / "data").release()


def test_lock_excludes_releases_that_only_lock_the_file(tmp_path: Path):
    with (tmp_path / "lock").open("w") as older:
        lock = LocalDisk().lock(tmp_path)
        with pytest.raises(BlockingIOError):
            fcntl.flock(older, fcntl.LOCK_EX | fcntl.LOCK_NB)
        lock.release()

        fcntl.flock(older, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with pytest.raises(ConfigurationError, match="is in use"):
            LocalDisk().lock(tmp_path)


def test_lock_is_released_only_once(tmp_path: Path):
    """A descriptor that is closed twice could be another file's the second time."""
    lock = LocalDisk().lock(tmp_path)
    lock.release()
    with (tmp_path / "other").open("w") as other:
        lock.release()

        assert os.fstat(other.fileno())


def test_lock_is_released_when_the_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The app may try again when there is room, without a restart."""

    def full(descriptor: int, data: bytes, offset: int) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", full)
        with pytest.raises(OSError, match="No space left"):
            LocalDisk().lock(tmp_path)

    LocalDisk().lock(tmp_path).release()


@pytest.mark.linux  # other systems have no boot id, so no directory has an identity
def test_directory_identity_is_stable(tmp_path: Path):
    """A process that has the lock of a directory with this name knows that the former holder is gone."""
    names = set()
    for _ in range(2):
        lock = LocalDisk().lock(tmp_path)
        names.add(lock.name)
        lock.release()
    other = LocalDisk().lock(tmp_path / "other")

    assert len(names) == 1
    assert "" not in names
    assert other.name not in names


def test_network_directory_has_no_identity(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """There its lock proves nothing about a process on another host."""
    monkeypatch.setattr(local_disk, "_file_system", lambda path: "nfs4")

    assert LocalDisk().lock(tmp_path).name == ""


# --- a full disk -----------------------------------------------------------------------------------------------------

FILLED = """
import contextlib
from pathlib import Path
from pydrm.engine.disk.local_disk import LocalDisk

lock = LocalDisk().lock(Path("data"))
content = Path("data/lock").read_bytes()
journal = LocalDisk().open(Path("data/journal"))
journal.append(b"one")
lock.check_room()
with contextlib.suppress(OSError), open("ballast", "wb", buffering=0) as ballast:
    while ballast.write(bytes(4096)):
        pass
journal.append(b"two")
try:
    lock.check_room()
except OSError as error:
    print(error.strerror)
Path("ballast").unlink()
lock.check_room()
assert Path("data/lock").read_bytes() == content
"""


@pytest.mark.costly
def test_a_full_disk_is_noticed_while_the_journal_can_still_grow(tmp_path: Path):
    """The journal's last block can last an idle node for minutes."""
    assert run_on_small_disk(FILLED, tmp_path, "4m").stdout == "No space left on device\n"


@pytest.mark.costly
def test_a_file_system_that_reports_no_free_space_is_not_full(tmp_path: Path):
    """Such as a tmpfs without a limit."""
    program = """
import os
from pathlib import Path
from pydrm.engine.disk.local_disk import LocalDisk

LocalDisk().lock(Path("data")).check_room()
print(os.statvfs("data").f_bavail)
"""
    assert run_on_small_disk(program, tmp_path, "0").stdout == "0\n"


def test_space_check_writes_nothing_when_there_is_plenty_of_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The check runs every second."""
    lock = LocalDisk().lock(tmp_path)
    monkeypatch.setattr(os, "fstatvfs", lambda descriptor: free(2**30))
    monkeypatch.setattr(os, "pwrite", over_quota)

    lock.check_room()


def test_exhausted_quota_counts_as_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    lock = LocalDisk().lock(tmp_path)
    monkeypatch.setattr(os, "fstatvfs", lambda descriptor: free(4096))
    monkeypatch.setattr(os, "pwrite", over_quota)

    with pytest.raises(OSError, match="quota"):
        lock.check_room()


def free(size: int) -> os.statvfs_result:
    """Return what statvfs(3) says of a file system with *size* bytes left."""
    block, blocks = 4096, size // 4096
    return os.statvfs_result((block, block, 2 * blocks, blocks, blocks, 9, 9, 9, 0, 255))


def over_quota(descriptor: int, data: bytes, offset: int) -> int:
    raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))


# --- small files -----------------------------------------------------------------------------------------------------


def test_missing_file_reads_as_none(tmp_path: Path):
    """This differs from an empty file."""
    (tmp_path / "empty").touch()

    assert LocalDisk().read(tmp_path / "nothing") is None
    assert LocalDisk().read(tmp_path / "empty") == b""


def test_file_is_replaced_atomically(tmp_path: Path):
    """A longer one that was there before leaves nothing behind, and neither does a crash in between."""
    file = tmp_path / "identity.json"
    file.write_bytes(b"a long content of before")
    (tmp_path / "identity.json.new").write_bytes(b"an even longer content that a crash has left behind")

    LocalDisk().replace(file, b"new")

    assert file.read_bytes() == b"new"
    assert [entry.name for entry in tmp_path.iterdir()] == ["identity.json"]


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, list[str]]]:
    """Return a list that gets all syncs, in order: the name, and the files in its directory at that moment."""
    seen: list[tuple[str, list[str]]] = []
    fsync = os.fsync

    def note(descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        seen.append((path.name, sorted(os.listdir(path if path.is_dir() else path.parent))))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", note)
    return seen


@pytest.mark.linux
def test_file_is_synced_before_the_rename_and_the_directory_after(tmp_path: Path, synced: list[tuple[str, list[str]]]):
    """Without the first sync a power loss could leave an empty file; without the second, the old file or none."""
    LocalDisk().replace(tmp_path / "identity.json", b"new")

    assert synced == [("identity.json.new", ["identity.json.new"]), (tmp_path.name, ["identity.json"])]


@pytest.mark.linux
def test_directory_is_synced_after_creating_an_append_only_file(tmp_path: Path, synced: list[tuple[str, list[str]]]):
    """Otherwise the file, with everything appended to it, could be missing after a power cut."""
    LocalDisk().open(tmp_path / "journal").close()

    assert synced == [(tmp_path.name, ["journal"])]


def test_large_writes_are_synced_in_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """One long sync would cost the other nodes on this disk their leases."""
    new, journal, sizes = LocalDisk().create(tmp_path / "snapshot"), LocalDisk().open(tmp_path / "journal"), []
    monkeypatch.setattr(local_disk, "_SYNC_BYTES_MAX", 4)
    for sync in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, sync, lambda descriptor: sizes.append(os.fstat(descriptor).st_size), raising=False)

    for _ in range(5):
        new.write(b"ab")
    journal.append(b"0123456789")
    new.discard()
    journal.close()

    assert sizes == [4, 8, 4, 8, 10]
    assert (tmp_path / "journal").read_bytes() == b"0123456789"


def test_failed_sync_leaves_the_file_unchanged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The file is renamed only after it is synced."""
    file = tmp_path / "identity.json"
    file.write_bytes(b"old")

    def fails(descriptor: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fsync", fails)

    with pytest.raises(OSError, match="Input/output error"):
        LocalDisk().replace(file, b"new")
    assert file.read_bytes() == b"old"


# --- a file that grows -----------------------------------------------------------------------------------------------


def test_data_is_appended_to_the_existing_content(tmp_path: Path):
    """From one process to the next."""
    path = tmp_path / "journal"
    file = LocalDisk().open(path)
    file.append(b"one ")
    file.append(b"two ")
    file.close()

    again = LocalDisk().open(path)
    again.truncate(len(again.read()))
    again.append(b"three")

    assert again.read() == path.read_bytes() == b"one two three"
    assert mode(path) == 0o600


def test_the_first_data_is_appended_at_the_end_too(tmp_path: Path):
    """The process need not know how long the file is."""
    path = tmp_path / "journal"
    path.write_bytes(b"one ")

    file = LocalDisk().open(path)
    file.append(b"two")

    assert file.read() == b"one two"


def test_append_continues_after_truncation(tmp_path: Path):
    """Without a hole."""
    file = LocalDisk().open(tmp_path / "journal")
    file.append(b"0123456789")

    file.truncate(4)
    file.append(b"abc")

    assert file.read() == b"0123abc"


def test_rewrite_writes_the_same_bytes_at_the_same_offset(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The content is unchanged, but the pages are dirty again, so the next sync cannot skip them."""
    written = []
    pwrite = os.pwrite

    def noted(descriptor: int, data: bytes, offset: int) -> int:
        written.append((bytes(data), offset))
        return pwrite(descriptor, data, offset)

    file = LocalDisk().open(tmp_path / "journal")
    file.append(b"0123456789")
    monkeypatch.setattr(os, "pwrite", noted)

    file.write_again(6)
    file.append(b"abc")
    file.write_again(13)

    assert written == [(b"6789", 6)]
    assert file.read() == b"0123456789abc"


def test_large_rewrite_is_synced_in_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    file, calls = LocalDisk().open(tmp_path / "journal"), []
    file.append(b"0123456789")
    monkeypatch.setattr(local_disk, "_SYNC_BYTES_MAX", 4)
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: calls.append((bytes(data), offset)))
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("sync"))

    file.write_again(1)
    file.close()

    assert calls == [(b"1234", 1), "sync", (b"5678", 5), "sync", (b"9", 9), "sync"]


def imitate_macos(monkeypatch: pytest.MonkeyPatch, error: int = 0) -> list[str]:
    """Return a list that gets the kind of each sync. `F_FULLFSYNC` fails with *error*, if given."""
    syncs = []

    def full_sync(descriptor: int, command: int) -> None:
        assert command == fcntl.F_FULLFSYNC
        if error:
            raise OSError(error, os.strerror(error))
        syncs.append("full")

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", lambda descriptor: syncs.append("plain"))
    return syncs


@pytest.mark.parametrize(("error", "kind"), [(0, "full"), (errno.ENOTSUP, "plain")])
def test_macos_flushes_the_drive_if_the_file_system_can(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int, kind: str
):
    file = LocalDisk().open(tmp_path / "journal")
    syncs = imitate_macos(monkeypatch, error)

    file.append(b"one")
    file.truncate(1)
    LocalDisk().replace(tmp_path / "identity.json", b"new")
    file.close()

    assert syncs == [kind] * 4


def test_failed_flush_is_not_hidden_by_a_plain_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    file = LocalDisk().open(tmp_path / "journal")
    syncs = imitate_macos(monkeypatch, errno.EIO)

    with pytest.raises(OSError, match="Input/output error"):
        file.append(b"one")
    file.close()

    assert syncs == []


def test_without_fdatasync_the_whole_file_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """macOS has no fdatasync."""
    file = LocalDisk().open(tmp_path / "journal")
    synced = []
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", synced.append)

    file.append(b"one")

    assert len(synced) == 1
    assert file.read() == b"one"


def test_short_write_is_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """write(2) may take less than it was given."""
    write = os.write
    monkeypatch.setattr(os, "write", lambda descriptor, data: write(descriptor, data[:3]))
    file = LocalDisk().open(tmp_path / "journal")

    file.append(b"0123456789")

    assert file.read() == b"0123456789"


def test_a_file_is_closed_once(tmp_path: Path):
    """A descriptor that is closed twice could be another file's the second time."""
    file = LocalDisk().open(tmp_path / "journal")
    file.close()
    with (tmp_path / "other").open("w") as other:
        file.close()

        assert os.fstat(other.fileno())
