"""Which name a replica gets from its directory, and what happens to files that it cannot use."""

import secrets
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from pydrm.engine.disk.data_directory import DataDirectory
from pydrm.engine.disk.disk import Disk
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.recovery import recover
from pydrm.engine.disk.scratch import claim_name
from pydrm.errors import ConfigurationError, DiskFailed
from pydrm.testing.simulation.disk import SimDisk

LOCAL = LocalDisk()


def claim(path: Path, name: str, *, host: str = "pod", cluster: str = "orders", disk: Disk = LOCAL) -> str:
    return claim_name(path, cluster, name, host=host, disk=disk, new_id=secrets.token_hex)


def use(path: Path, name: str, *, disk: Disk = LOCAL, obsolete: str = "", cluster_id: str = "orders-1") -> None:
    directory = DataDirectory(path, "orders", name, disk=disk, new_id=secrets.token_hex)
    directory.open_journal(None)
    directory.form(cluster_id, {name: directory.identity.replica_id})
    if obsolete:
        directory.mark_obsolete(obsolete)
    directory.close()


def join_on_new_hosts(path: Path, cluster_ids: str, *, disk: Disk = LOCAL) -> None:
    """Join one cluster for each letter. The snapshot has that letter and its position; a capital one ends obsolete."""
    for number, letter in enumerate(cluster_ids):
        name = claim(path, f"{letter}{number}", host=f"pod-{number}", disk=disk)
        use(path, name, disk=disk, cluster_id=letter.lower(), obsolete="it is damaged" if letter.isupper() else "")
        disk.replace(path / "snapshot-1-1", name.encode())


def copies(path: Path) -> list[str]:
    """Return the snapshots in `former`, `former-1` and so on."""
    return [(folder / "snapshot-1-1").read_text() for folder in sorted(path.glob("former*"))]


class CrashingDisk(SimDisk):
    """Crashes before one of its changes, after *changes_left* others."""

    changes_left = -1

    def check(self, **options: Any) -> None:
        self.changes_left -= 1
        if self.changes_left == -1:
            raise OSError("the process died")


def test_a_restart_keeps_the_name(tmp_path: Path):
    use(tmp_path, claim(tmp_path, "first"))

    assert claim(tmp_path, "second") == "first"


def test_a_fresh_start_keeps_the_last_files_and_leaves_others_alone(tmp_path: Path, caplog: pytest.LogCaptureFixture):
    (tmp_path / "notes.txt").touch()
    use(tmp_path, claim(tmp_path, "first"), obsolete="it was replaced")
    use(tmp_path, claim(tmp_path, "second"))

    assert claim(tmp_path, "third", host="other") == "third"
    assert LOCAL.names(tmp_path) == ["former", "former-1", "identity.json", "lock", "notes.txt"]
    assert '"second"' in (tmp_path / "former" / "identity.json").read_text()
    assert len(list(tmp_path.glob("former/journal-*"))) == 1
    assert "because it was replaced" in caplog.text


@pytest.mark.parametrize(("obsolete", "name"), [("", "first"), ("it was replaced", "fourth")])
def test_files_survive_a_host_name_that_changes_and_changes_back(tmp_path: Path, obsolete: str, name: str):
    use(tmp_path, claim(tmp_path, "first"), obsolete=obsolete)
    claim(tmp_path, "second", host="other")
    claim(tmp_path, "third")

    assert len(list(tmp_path.glob("former/journal-*"))) == 1
    assert claim(tmp_path / "former", "fourth") == name


@pytest.mark.parametrize("damage", [b"garbage", None])
def test_a_crash_during_a_fresh_start_loses_no_file(damage: bytes | None):
    path = Path("/data")
    for seed in range(40):
        disk = SimDisk(Random(seed))
        use(path, claim(path, "first", disk=disk), disk=disk)
        disk.replace(path / "snapshot-1-1", b"state")
        if damage:
            disk.replace(path / "identity.json", damage)
        old = {*disk.names(path)}
        try:
            claim(path, "second", host="other", disk=disk.torn())
        except DiskFailed:
            disk.process_gone()
        disk.mended()

        assert claim(path, "third", host="other", disk=disk) != "first"
        assert (disk.names(path), {*disk.names(path / "former")}) == (["identity.json"], old)


@pytest.mark.parametrize(
    ("cluster_ids", "kept"),
    [
        pytest.param("ab", ["b1", "a0"], id="a second cluster"),
        pytest.param("abcdefg", ["g6", "a0", "b1", "f5"], id="the first two and the last two"),
        pytest.param("aaaaa", ["a4", "a3"], id="one cluster takes one folder"),
        pytest.param("aaaabcdef", ["f8", "a3", "b4", "e7"], id="the last copy of the first cluster"),
        pytest.param("aAAAb", ["b4", "a0", "A3"], id="an obsolete copy does not replace an intact one"),
    ],
)
def test_fresh_starts_keep_a_bounded_number_of_copies(tmp_path: Path, cluster_ids: str, kept: list[str]):
    join_on_new_hosts(tmp_path, cluster_ids)

    claim(tmp_path, "last", host="other")

    assert copies(tmp_path) == kept


def test_each_copy_is_usable_under_its_host_name(tmp_path: Path):
    join_on_new_hosts(tmp_path, "ab")
    claim(tmp_path, "last", host="other")

    assert claim(tmp_path / "former", "new", host="pod-1") == "b1"
    assert claim(tmp_path / "former-1", "new", host="pod-0") == "a0"


def test_copies_without_an_identity_are_kept_apart(tmp_path: Path):
    for name in ("first", "second"):
        use(tmp_path, claim(tmp_path, name))
        (tmp_path / "snapshot-1-1").write_text(name)
        (tmp_path / "identity.json").unlink()

    claim(tmp_path, "third")

    assert copies(tmp_path) == ["second", "first"]


def test_a_damaged_directory_without_state_leaves_former_in_place(tmp_path: Path):
    join_on_new_hosts(tmp_path, "a")
    claim(tmp_path, "second", host="other")
    (tmp_path / "identity.json").write_text("garbage")

    claim(tmp_path, "third", host="other")

    assert copies(tmp_path) == ["a0"]


@pytest.mark.parametrize("cluster_ids", ["ab", "aaa", "aAb", "abcde"])
def test_a_crash_at_any_step_leaves_the_same_copies(cluster_ids: str):
    path, disk = Path("/data"), CrashingDisk(Random(0))
    join_on_new_hosts(path, cluster_ids, disk=disk)
    before = disk.back_up()
    results = []

    for step in count():
        disk.restore(before)
        disk.changes_left = step
        try:
            claim(path, "last", host="other", disk=disk)
        except DiskFailed:
            claim(path, "last", host="other", disk=disk)
        results.append({file: data for file, data in disk.back_up().items() if file.parent != path})
        if disk.changes_left >= 0:
            break

    assert all(result == results[-1] for result in results)
    assert path / "former-1" / "snapshot-1-1" in results[-1]


def test_the_directory_of_a_named_node_or_another_cluster_is_rejected(tmp_path: Path):
    use(tmp_path / "named", "a")
    claim(tmp_path / "other", "first", cluster="billing")

    with pytest.raises(ConfigurationError, match="node a, which does not use discover"):
        claim(tmp_path / "named", "second")
    with pytest.raises(ConfigurationError, match="belongs to cluster billing"):
        claim(tmp_path / "other", "second")


def test_a_shared_directory_is_rejected(tmp_path: Path):
    lock = LOCAL.lock(tmp_path)

    with pytest.raises(ConfigurationError, match="is in use"):
        claim(tmp_path, "second")
    lock.release()


def test_offline_recovery_is_rejected(tmp_path: Path):
    """It would not record the replaced cluster, whose replicas would then continue."""
    use(tmp_path, claim(tmp_path, "first"))

    with pytest.raises(ConfigurationError, match="belongs to an identical replica"):
        recover(tmp_path, LOCAL, secrets.token_hex, wall_s=0)
