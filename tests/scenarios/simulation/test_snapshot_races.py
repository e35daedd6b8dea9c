"""A follower's log or its own snapshot races with a snapshot from the leader."""

import asyncio

import pytest

from pydrm import Resource
from pydrm.engine import storage
from pydrm.engine.disk.restore import SnapshotReader
from pydrm.engine.snapshots import snapshotter
from pydrm.manager.lifecycle.node import PROGRESS_S
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS, leader


class Lagging:
    """A cluster with a follower, `node`, that is made to need the leader's snapshot."""

    def __init__(self) -> None:
        self.cluster = SimulatedCluster(1, lease_ttl=30)
        CLUSTERS.append(self.cluster)
        self.cluster.run(2.0)
        self.leader = leader(self.cluster)
        self.name, self.third = (name for name in "abc" if name != self.leader)
        self.node = self.cluster.nodes[self.name]
        self.storage = self.node._replica._storage
        self.version = 0

    def write(self, times: int = 1) -> None:
        for _ in range(times):
            self.version += 1
            self.cluster.add(Resource("x", kind="held", version=self.version, pad="p" * 3000), via=self.leader)
            self.cluster.run(0.1)

    def miss_a_compaction(self) -> None:
        self.cluster.partition([self.leader, self.third])
        self.cluster.reset(self.leader, self.name)
        self.write(12)
        self.cluster.heal()
        self.cluster.run(2.0)

    def check(self) -> None:
        """Check that the follower has the last write, and that no invariant was violated."""
        assert self.node.manager.get("x")["version"] == self.version
        assert self.cluster.verify() == []


@pytest.mark.parametrize("crashes", [False, True], ids=["finishes", "crashes"])
def test_own_snapshot_is_overtaken_by_the_leaders(crashes: bool):
    """The older snapshot must not compact the newer log, nor be preferred after a restart."""
    it, resume = Lagging(), asyncio.Event()
    loop, run_in_executor = it.node.host.aside, it.node.host.aside.run_in_executor

    async def create_late(*arguments):
        await resume.wait()
        return await run_in_executor(*arguments)

    loop.run_in_executor = lambda *call: (
        create_late(*call) if call[1] == it.storage.snapshotter._create else run_in_executor(*call)
    )
    while it.storage.snapshotter._task is None:
        it.write()
    it.miss_a_compaction()
    [installed] = it.storage.directory.snapshots.kept

    if crashes:
        it.storage.snapshotter._written = lambda *_: it.node.host.kill()
    loop.call_soon(resume.set)
    it.cluster.run(0.5)
    if not crashes:
        it.check()
        assert it.storage.directory.journal.base[0] == installed.index
        it.cluster.kill(it.name)
    it.cluster.start(it.name)
    it.cluster.run(1.0)
    own, newest = it.node._replica._storage.directory.snapshots.kept
    reader = SnapshotReader(it.node.host.disk, own)
    list(reader.steps())

    assert newest == installed
    assert "x" in reader.state.records
    it.check()


def test_snapshot_is_not_installed_if_the_log_has_passed_it_meanwhile(monkeypatch: pytest.MonkeyPatch):
    """A new leader has a longer tail. Installing would discard entries that the follower has acknowledged."""
    it, resume, restored = Lagging(), asyncio.Event(), snapshotter.restored

    async def restore_late(*arguments):
        await resume.wait()
        return await restored(*arguments)

    monkeypatch.setattr(snapshotter, "restored", restore_late)
    it.cluster.nodes[it.third]._replica._storage.snapshotter._tail_bytes = 10**9
    it.miss_a_compaction()
    [received] = it.storage.directory.snapshots.kept
    it.cluster.kill(it.leader)
    it.cluster.run(2.0)
    raft, log_end = it.node._replica.raft, it.node.log_end
    assert raft.applied > received.index

    it.node.host.aside.call_soon(resume.set)
    it.cluster.run(0.5)

    assert it.storage.snapshotter._installing is None
    assert it.node._replica.raft is raft
    assert it.node.log_end >= log_end
    it.check()


def test_node_says_that_it_is_reading_a_large_snapshot(monkeypatch: pytest.MonkeyPatch, caplog):
    """It has no links yet, so it would otherwise blame its peers and take this for the cluster's first start."""
    it, resume, restore_newest = Lagging(), asyncio.Event(), storage.restore_newest

    async def restore_late(*arguments):
        await resume.wait()
        return await restore_newest(*arguments)

    monkeypatch.setattr(storage, "restore_newest", restore_late)
    it.write()
    it.cluster.kill(it.name)
    it.cluster.start(it.name)
    it.cluster.partition([it.leader, it.third])
    it.cluster.run(2 * PROGRESS_S + 1)
    node = it.cluster.nodes[it.name]

    assert node.manager.status()["problem"] == "this node is still reading its data directory"

    node.host.aside.call_soon(resume.set)
    it.cluster.run(2 * PROGRESS_S)
    it.cluster.heal()
    it.cluster.run(5.0)

    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    reading, peers = (warning for warning in warnings if warning.startswith("waiting to join"))
    assert "still reading" in reading
    assert "cannot be reached" in peers
    assert node.manager.status()["problem"] == ""
    it.check()


def test_follower_continues_with_the_log_although_the_leader_has_taken_a_newer_snapshot(monkeypatch):
    """Its Hello after the installation must not start another transfer, or under load it would never catch up."""
    it, resume, restored, installed = Lagging(), asyncio.Event(), snapshotter.restored, []

    async def restore_late(snapshots, snapshot):
        installed.append(snapshot.index)
        await resume.wait()
        return await restored(snapshots, snapshot)

    monkeypatch.setattr(snapshotter, "restored", restore_late)
    it.miss_a_compaction()
    snapshots = it.cluster.nodes[it.leader]._replica._storage.directory.snapshots
    offered = snapshots.newest.index
    while snapshots.newest.index == offered:
        it.write()

    it.node.host.aside.call_soon(resume.set)
    it.cluster.run(1.0)

    assert installed == [offered]
    it.check()
