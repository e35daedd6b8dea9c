"""A node keeps writing its log and snapshots when the process has no file descriptor left."""

import asyncio
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from pydrm import ResourceManager
from pydrm.engine.snapshots.snapshotter import Snapshotter
from tests.support.waiting import until

PROGRAM = """
import asyncio, contextlib, os, resource
from pydrm import Resource, ResourceManager
from pydrm.engine.disk.local_disk import LocalDisk

LocalDisk.segment_bytes = LocalDisk.log_bytes = LocalDisk.tail_bytes = 4096
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))

def take_all():
    taken = []
    with contextlib.suppress(OSError):
        while True:
            taken.append(os.open(os.devnull, os.O_RDONLY))
    return taken

def free():
    return len([os.close(descriptor) for descriptor in take_all()])

async def main():
    before = free()
    drm = ResourceManager(cluster="orders", node="a", data_dir="data", lease_ttl=60, stall_timeout=60)

    @drm.handler("idle", guarded=True)
    async def idle(hold):
        await asyncio.Event().wait()

    async with drm:
        await drm.add(Resource("r", kind="idle"), timeout=60)
        files = set(os.listdir("data"))
        taken = take_all()
        for number in range(40):
            await drm.add(Resource("r", kind="idle", filler=os.urandom(2000).hex()), timeout=60)
        for descriptor in taken:
            os.close(descriptor)
        print(*sorted({name.partition("-")[0] for name in set(os.listdir("data")) - files}))
    await drm.wait_closed()
    assert free() == before, "the reserve was not released"

asyncio.run(main())
"""


@pytest.mark.costly
def test_a_node_without_free_descriptors_starts_segments_and_takes_snapshots(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
    )

    assert (done.returncode, done.stdout) == (0, "journal snapshot\n"), done.stderr


def test_stop_while_a_snapshot_is_created_leaves_no_file(tmp_path, monkeypatch):
    creating, stopped, create, shut = threading.Event(), threading.Event(), Snapshotter._create, Snapshotter.shut

    def create_late(*arguments):
        creating.set()
        stopped.wait(60)
        return create(*arguments)

    monkeypatch.setattr(Snapshotter, "_due", lambda self, raft: raft.applied > 1)
    monkeypatch.setattr(Snapshotter, "_create", create_late)
    monkeypatch.setattr(Snapshotter, "shut", lambda self: stopped.set() or shut(self))

    async def scenario():
        async with ResourceManager(cluster="orders", node="a", data_dir=tmp_path, lease_ttl=60, stall_timeout=60):
            await until(creating.is_set)

    asyncio.run(scenario())

    assert list(tmp_path.glob("snapshot-*")) == []
