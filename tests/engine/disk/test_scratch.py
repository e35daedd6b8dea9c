"""Which name a replica gets from its directory, and what happens to files that it cannot use."""

import secrets
from pathlib import Path
from random import Random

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


def use(path: Path, name: str, *, disk: Disk = LOCAL, obsolete: str = "") -> None:
    directory = DataDirectory(path, "orders", name, disk=disk, new_id=secrets.token_hex)
    directory.open_journal(None)
    directory.form("orders-1", {name: directory.identity.replica_id})
    if obsolete:
        directory.mark_obsolete(obsolete)
    directory.close()


def test_a_restart_keeps_the_name(tmp_path: Path):
    use(tmp_path, claim(tmp_path, "first"))

    assert claim(tmp_path, "second") == "first"


def test_a_fresh_start_keeps_the_last_files_and_leaves_others_alone(tmp_path: Path, caplog: pytest.LogCaptureFixture):
    (tmp_path / "notes.txt").touch()
    use(tmp_path, claim(tmp_path, "first"), obsolete="it was replaced")
    use(tmp_path, claim(tmp_path, "second"))

    assert claim(tmp_path, "third", host="other") == "third"
    assert LOCAL.names(tmp_path) == ["former", "identity.json", "lock", "notes.txt"]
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
