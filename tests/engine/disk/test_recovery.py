"""`recover` on a data directory. A node never starts on a partly recovered one."""

from collections.abc import Callable
from itertools import count
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import Join
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.settings import AddVoter, Form, RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.decide.recovery import SKIPPED_NUMBERS
from pydrm.core.invariants import check
from pydrm.core.machine import Outcome, apply
from pydrm.core.snapshot import take
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State
from pydrm.engine import Engine, EngineConfig, Membership, Port, RaftStatus, SystemHost
from pydrm.engine.disk.data_directory import DataDirectory, Identity, read_identity
from pydrm.engine.disk.disk import NewFile
from pydrm.engine.disk.recovery import Recovered, recover, rejection_reason
from pydrm.engine.disk.restore import SnapshotReader
from pydrm.engine.disk.snapshots import SnapshotHeader, Snapshots, encoded, snapshots_in
from pydrm.engine.disk.stored_state import read_stored_state
from pydrm.errors import ConfigurationError, DiskFailed
from tests.engine.loops import on_a_loop
from tests.engine.memory_disk import MemoryDisk
from tests.engine.voter_data import LOG, LOST_ID, TTL_MS, VOTERS, add, lay_out, numbered, opened_as_a

DATA = Path("/data")
JOURNAL = DATA / "journal-00000000000000000001"


class CrashingDisk(MemoryDisk):
    """
    Crashes the process at change number `crashes_at`, which may or may not be applied.

    Attributes:
        changes: The number of changes requested.
    """

    def __init__(self) -> None:
        super().__init__()
        self.crashes_at: int | None = None
        self.made = False
        self.changes = 0

    def replace(self, file: Path, data: bytes) -> None:
        self.change(lambda: MemoryDisk.replace(self, file, data))

    def remove(self, file: Path) -> None:
        self.change(lambda: MemoryDisk.remove(self, file))

    def append_to(self, file: Path, data: bytes) -> None:
        self.change(lambda: MemoryDisk.append_to(self, file, data))

    def create(self, file: Path) -> NewFile:
        new = super().create(file)
        commit = new.commit
        new.commit = lambda: self.change(commit)  # type: ignore[method-assign]
        return new

    def change(self, make: Callable[[], None]) -> None:
        self.changes += 1
        crashes = self.crashes_at is not None and self.changes >= self.crashes_at
        if not crashes or (self.made and self.changes == self.crashes_at):
            make()
        if crashes:
            raise OSError(5, "the process died")


class Bystander:
    """A participant that does nothing."""

    def formed(self, port: Port, membership: Membership) -> None:
        pass

    def applied(self, request: Request, outcome: Outcome, now: float) -> None:
        pass

    def restored(self, now: float) -> None:
        pass

    def tick(self, now: float, status: RaftStatus) -> None:
        pass

    def next_at(self, now: float) -> float:
        return now

    async def stopped(self) -> None:
        pass


def directory(disk: MemoryDisk) -> DataDirectory:
    return opened_as_a(DATA, disk)


def voter(*commands: Command, committed: int = 5, disk: MemoryDisk | None = None) -> MemoryDisk:
    """Return a disk with a voter's data."""
    disk = disk if disk is not None else CrashingDisk()
    lay_out(DATA, disk, *commands, committed=committed)
    return disk


def recovered(disk: MemoryDisk) -> Recovered:
    return recover(DATA, disk, numbered(), wall_s=0)


def identity(disk: MemoryDisk) -> Identity:
    found = read_identity(DATA, disk)
    assert found is not None
    return found


def newest(disk: MemoryDisk) -> tuple[SnapshotHeader, State]:
    snapshot_reader = SnapshotReader(disk, snapshots_in(DATA, disk)[-1])
    for _ in snapshot_reader.steps():
        pass
    return snapshot_reader.heading, snapshot_reader.state


async def start(disk: MemoryDisk) -> State:
    """Run a node on the disk briefly and return its state."""
    host = SystemHost()
    host.disk = disk
    config = EngineConfig("orders", "a", "127.0.0.1:1", "127.0.0.1:1", {}, DATA, nonce="nonce")
    engine = Engine(config, Bystander(), host=host, on_failure=lambda error: None)
    try:
        await engine.start()
        return await engine.read(lambda state: state)
    finally:
        await engine.stop()


# --- what it makes ---------------------------------------------------------------------------------------------------


def test_the_new_cluster_has_all_entries_of_the_log_committed_or_not():
    """No other replica is left to ask."""
    disk = voter(committed=4)

    done = recovered(disk)

    heading, state = newest(disk)
    assert sorted(state.records) == ["r1", "r2", "r3"]
    assert check(state) == []
    assert (done.entries, done.uncommitted, done.resources) == (5, 2, 3)
    assert (heading.index, heading.term) == (done.index, 4) == (7, 4)
    assert done.next_token == state.next_number > SKIPPED_NUMBERS


def test_this_replica_is_its_only_voter_under_a_new_id():
    """In the state, in the identity, and in the result of the recovery."""
    disk = voter()

    done = recovered(disk)

    heading, state = newest(disk)
    assert state.settings is not None
    assert heading.cluster_id == state.settings.cluster_id == identity(disk).cluster_id == done.cluster_id != LOST_ID
    assert state.settings.voters == (Voter("a", "id-1", "a:7000"),)
    assert state.settings.recovering
    assert identity(disk).members == {"a": "id-1"}
    assert (done.node, done.former_id, done.lost_voters, done.other_nodes) == ("a", LOST_ID, ("b", "c"), ("b", "c"))


def test_log_continues_after_the_new_snapshot_in_a_new_term():
    """A vote cast in the old term does not count."""
    disk = voter()

    done = recovered(disk)

    opened = directory(disk)
    opened.open_journal((done.index, 4))
    assert opened.journal[:] == [(b"\x01", done.index, 4)]
    assert (opened.journal.getCurrentTerm(), opened.journal.getVotedForNodeId()) == (4, None)


@on_a_loop
async def test_node_starts_from_the_recovered_directory_with_all_its_data():
    disk = voter()
    recovered(disk)

    state = await start(disk)

    assert sorted(state.records) == ["r1", "r2", "r3"]


def test_recovery_skips_a_corrupt_snapshot_and_uses_the_newest_valid_one():
    """A starting node does the same. This includes a snapshot written by a recovery."""
    disk = voter()
    first = recovered(disk)

    second = recovered(disk)
    assert (second.snapshot, second.entries) == (first.index, 0)

    disk = voter()
    disk.files[DATA / "snapshot-00000000000000000006-2"] = b"pydrmsnp"
    assert recovered(disk).passed_over == (
        "/data/snapshot-00000000000000000006-2 is damaged at offset 0: it is not a snapshot",
    )


def add_snapshot(disk: MemoryDisk, cluster_id: str = LOST_ID) -> None:
    """Store a snapshot of the first five entries, which also stay in the log."""
    state = State()
    for command in LOG[:4]:
        apply(state, Request(command))
    picture = take(state)
    header = SnapshotHeader(cluster_id, 5, 2, f"{state.digest:032x}", picture.head)
    disk.files[DATA / "snapshot-00000000000000000005-2"] = b"".join(encoded(header, picture))


def make_identical_replica(disk: MemoryDisk) -> None:
    disk.files[DATA / "identity.json"] = msgspec.json.encode(replace(identity(disk), host="pod"))


def test_only_the_entries_after_the_snapshot_are_applied():
    disk = voter()
    add_snapshot(disk)

    result = recovered(disk)

    assert (result.snapshot, result.entries, result.resources) == (5, 1, 3)


@pytest.mark.parametrize(("cluster_id", "base"), [(LOST_ID, (5, 2)), ("orders-other", None)])
def test_state_of_an_identical_replica_is_read_from_snapshots_of_its_own_cluster_only(cluster_id, base):
    disk = voter()
    add_snapshot(disk, cluster_id)
    make_identical_replica(disk)

    stored = read_stored_state(DATA, disk)

    assert (stored.base, sorted(stored.state.records)) == (base, ["r1", "r2", "r3"])


# --- whenever it is interrupted --------------------------------------------------------------------------------------


@pytest.mark.costly
@on_a_loop
@pytest.mark.parametrize("made", [False, True])
async def test_crash_leaves_the_old_cluster_or_an_unstartable_directory(made: bool):
    """Running it again gives the same result."""
    refused = 0
    for crashes_at in count(1):
        disk = CrashingDisk()
        voter(disk=disk)
        disk.changes, disk.crashes_at, disk.made = 0, crashes_at, made
        try:
            recovered(disk)
        except DiskFailed:
            crashed = True
        else:
            crashed = False
        assert disk.locked == set()
        disk.crashes_at = None

        before = identity(disk).cluster_id
        if snapshots_in(DATA, disk) and before == LOST_ID:
            with pytest.raises(ConfigurationError, match="pydrm recover --force-new-cluster /data"):
                await start(disk)
            refused += 1
        else:
            # Without a snapshot the old log is read again, by a node that has no majority for it.
            state = await start(disk)
            assert state.settings is None or state.settings.cluster_id == before

        if not crashed:
            break
        done = recovered(disk)
        heading, state = newest(disk)
        assert heading.cluster_id == identity(disk).cluster_id == done.cluster_id
        assert sorted(state.records) == ["r1", "r2", "r3"]
        await start(disk)
    assert refused >= 2


# --- what it refuses -------------------------------------------------------------------------------------------------


def rejection(disk: MemoryDisk) -> str:
    """A rejection changes nothing except the boot count."""
    before = {file: data for file, data in disk.files.items() if file.name != "identity.json"}
    with pytest.raises(ConfigurationError) as caught:
        recovered(disk)
    assert {file: data for file, data in disk.files.items() if file.name != "identity.json"} == before
    return str(caught.value)


def test_a_directory_that_is_in_use_is_refused():
    disk = voter()
    opened = directory(disk)

    assert "in use" in rejection(disk)
    opened.close()


def test_recovering_an_empty_path_creates_nothing():
    """The path may have a typing error."""
    disk = MemoryDisk()

    assert rejection(disk) == "data_dir: there is no node data in /data"
    assert disk.files == {}


def test_a_node_that_was_never_part_of_a_cluster_is_refused():
    disk = MemoryDisk()
    directory(disk).close()

    assert "never part of a cluster" in rejection(disk)


@pytest.mark.parametrize(
    "log",
    [
        (Form(LOST_ID, VOTERS[1:], TTL_MS), add("r1")),
        (Form(LOST_ID, VOTERS[1:], TTL_MS), AddVoter("a", "id-of-another-a", "a:7000", 1)),
    ],
    ids=["worker", "emptied"],
)
def test_non_voting_node_is_rejected(log: tuple[Command, ...]):
    """A worker, or a voter that lost its directory and has followed the others since."""
    assert "a has no vote as replica id-1" in rejection(voter(*log, committed=3))


def test_directory_of_an_identical_replica_is_rejected():
    disk = voter()
    make_identical_replica(disk)

    assert "belongs to an identical replica" in rejection(disk)
    assert "belongs to an identical replica" in rejection_reason(read_stored_state(DATA, disk))


def test_a_log_without_the_clusters_first_command_is_refused():
    """The node took part in forming the cluster and received nothing after that."""
    assert "has no settings of a cluster" in rejection(voter(add("r1"), committed=1))


def test_a_damaged_journal_is_refused_with_file_and_offset():
    disk = voter()
    opened = directory(disk)
    opened.open_journal(None)
    opened.journal.write(opened.journal.take_batch())
    opened.close()
    data = bytearray(disk.files[JOURNAL])
    data[60] ^= 1
    disk.files[JOURNAL] = bytes(data)

    assert f"{JOURNAL} is damaged at offset " in rejection(disk)


def test_corrupt_snapshot_without_a_fallback_is_rejected_with_file_and_offset():
    """The journal has only the entries after the snapshot."""
    disk = voter()
    recovered(disk)
    file = snapshots_in(DATA, disk)[-1].path
    disk.files[file] = disk.files[file][:-1]

    message = rejection(disk)

    assert f"{file} is damaged at offset " in message
    assert f"{JOURNAL} is damaged at offset 0: the snapshot that it continues from" in message


def test_a_snapshot_of_another_cluster_is_refused():
    """A file that was copied from another directory is not an interrupted recovery."""
    disk = voter()
    recovered(disk)
    _, state = newest(disk)
    assert state.settings is not None
    state.settings = replace(state.settings, recovering=False)
    picture = take(state)
    copied = SnapshotHeader("orders-other", 6, 2, f"{state.digest:032x}", picture.head)
    other = voter()
    other.files[DATA / "snapshot-00000000000000000006-2"] = b"".join(encoded(copied, picture))

    assert "belongs to cluster orders-other" in rejection(other)


def test_an_entry_of_a_newer_version_is_not_skipped():
    """This version cannot know its effect."""
    disk = voter()
    opened = directory(disk)
    opened.open_journal(None)
    opened.journal.add(b"\x00\x91\x93\x7f\xc0\x80", 7, 2)
    opened.journal.write(opened.journal.take_batch())
    opened.close()

    assert "entry 7" in rejection(disk)


def test_log_that_activates_a_newer_protocol_is_rejected():
    """Its commands can all be decoded, but this version would decide them differently."""
    joins = [Join(name, "nonce", 0, TTL_MS, protocol=PROTOCOL + 1) for name in "abc"]
    disk = voter(Form(LOST_ID, VOTERS, TTL_MS), *joins, RaiseProtocol(PROTOCOL + 1), add("r1"))

    assert f"needs a protocol above {PROTOCOL}" in rejection(disk)


def test_unfinished_snapshots_are_not_corruption():
    """They are left by a crash during the write."""
    disk = voter()
    disk.files[DATA / "snapshot-00000000000000000006-2.new"] = b"pyd"

    recovered(disk)

    assert len(Snapshots(DATA, disk).kept) == 1
