"""
Stores what a release writes, for `test_stored_data.py` and `test_stored_log.py`.

    python -m tests.scenarios.compatibility.make_stored_data RELEASE

Run it in a checkout of that release, then add the release to `RELEASES`. It writes two files and overwrites neither:

    stored/RELEASE.tar.xz    the data directories of three nodes that were killed together
    stored/RELEASE.log.xz    a random log under the release's protocol, with the digest after each entry
"""

import asyncio
import json
import lzma
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import attrs
import msgspec
from msgspec.structs import replace

from pydrm import Hold, Resource, ResourceManager
from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.commands.request import Command
from pydrm.core.decide.protocol import PROTOCOL, protocol_active
from pydrm.engine import SystemHost
from tests.core.random_log import RandomLog
from tests.scenarios.compatibility.receiver import Receiver
from tests.scenarios.compatibility.stored_cluster import (
    BYTES,
    HOOKS,
    LISTED,
    NODES,
    SHOWN,
    STORED,
    node,
    resources,
    shown,
    stage,
)
from tests.support.waiting import until

# So that little data has all there is on a disk: a snapshot, and a log of several segments after it.
SNAPSHOT_AFTER_BYTES = 24 * 1024
SEGMENT_BYTES = 4 * 1024

LOG_ENTRIES = 6000


def main(release: str) -> None:
    """Have another process fill a cluster and kill itself; then pack its directories."""
    data = STORED / f"{release}.tar.xz"
    if data.exists():
        sys.exit(f"{data} exists already")
    (STORED / f"{release}.log.xz").write_bytes(lzma.compress(msgspec.msgpack.encode(_random_log())))
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([sys.executable, "-m", __spec__.name, release, directory], check=True)  # type: ignore[name-defined]
        with tarfile.open(data, "w:xz", preset=9) as archive:
            for path in sorted(Path(directory).iterdir()):
                archive.add(path, path.name, filter=_of_nobody)


class _LogWithTime(RandomLog):
    """Renewals carry the time of day, on which some decisions depend."""

    wall_ms = 1_700_000_000_000

    def _renew(self) -> Command:
        self.wall_ms += self.random.randrange(20_000)
        return replace(super()._renew(), wall_ms=self.wall_ms if protocol_active(self.state.settings, 2) else 0)


def _random_log() -> list[tuple[bytes, int]]:
    log = _LogWithTime(seed=1, newest=True)
    return [
        (encode_entry([encode_request(request)]), log.state.digest & 0xFFFFFFFF)
        for request, _ in log.go_on(LOG_ENTRIES)
    ]


def _of_nobody(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


async def store(directory: Path) -> None:
    """Does not return: the nodes die as in a power loss."""
    async with stage(), Receiver(500, *HOOKS) as receiver:
        nodes = [
            node(name, directory, begin=_begin, host=_host(), readable_variables=["NOT_SET_ANYWHERE"]) for name in NODES
        ]
        await asyncio.gather(*(manager.start() for manager in nodes))
        # A voter can only be removed once this node has seen the others join.
        await until(lambda: not nodes[0].status()["unavailable_voters"])
        await _fill(nodes[0], receiver, directory)
        await until(lambda: len({manager.status()["digest"] for manager in nodes}) == 1)
        failed = [attrs.asdict(row) for row in await nodes[0].webhooks.failed()]
        tokens = {view.resource: view.token for view in nodes[0].assignments()}
        kept = {**shown(nodes[0]), "failed": failed, "highest token": max(token or 0 for token in tokens.values())}
        kept["history"] = nodes[0].history()
        (directory / SHOWN).write_text(json.dumps(kept, indent=1), encoding="utf-8")
        os._exit(0)


def _host() -> SystemHost:
    host = SystemHost()
    host.disk.log_bytes = SNAPSHOT_AFTER_BYTES  # type: ignore[misc]
    host.disk.segment_bytes = SEGMENT_BYTES  # type: ignore[misc]
    return host


async def _begin(hold: Hold) -> None:
    if hold.resource.get("checkpoint") == "bytes":
        await hold.checkpoint(BYTES)
    elif hold.resource.get("watermark"):
        minute = int(time.time())
        await hold.checkpoint({"minute": minute})
        await hold.raise_watermark(minute)
    else:
        await hold.checkpoint({"of": hold.resource.id, "ratio": 1.0})


async def _fill(drm: ResourceManager, receiver: Receiver, directory: Path) -> None:
    """First what is in the snapshot, and then what only the log has."""
    await drm.voters.remove("c")
    await drm.voters.add("c")
    await drm.budgets.set("feeds", connections=100, connects_per_second=50.5)
    await drm.budgets.set("api.example.com", requests_per_second=3, sessions_per_day=1000)
    *most, last = resources(PROTOCOL)
    await drm.add(most)
    await drm.settings.set(lease_ttl=4)
    await drm.cordon("b")
    await drm.cordon("c")
    await drm.publish("orders.created", {"order": 1}, event_id="evt_1")
    await until(lambda: {("/hook", "evt_1"), ("/once", "evt_1")} <= set(receiver.events))
    while not await drm.webhooks.failed():
        await asyncio.sleep(0.02)
    await drm.pause("hook", "hook once", reason="the receiver is out of order")
    await until(lambda: _left_alone(drm) == {"broken feed", "hook", "hook once"})
    # Long enough for a snapshot; it is gone when the nodes are killed.
    await drm.add(Resource("long", kind="feed", text="long " * (SNAPSHOT_AFTER_BYTES // 5)))
    await until(lambda: all(any((directory / name).glob("snapshot-*")) for name in NODES))

    await drm.remove("long")
    await drm.add(last)
    await drm.uncordon("b")
    await drm.settings.set(lease_ttl=2.5)
    await drm.pause("feed for later", reason="until März")
    await drm.budgets.remove("api.example.com")
    await drm.budgets.set("hooks", connections=5)
    await drm.publish("orders.created", {"order": 2}, event_id="evt_2")
    await until(lambda: _feeds_not_open(drm) == {"broken feed", "feed for later"} and drm.get(LISTED[-1]["id"]))
    # It isn't shown as paused until its holder has closed it.
    await until(lambda: "feed for later" in _left_alone(drm))


def _left_alone(drm: ResourceManager) -> set[str]:
    return {row["id"] for row in drm.resources() if row["state"] in ("paused", "quarantined")}


def _feeds_not_open(drm: ResourceManager) -> set[str]:
    return {row["id"] for row in drm.resources() if row["kind"] == "feed" and row["state"] != "open"}


if __name__ == "__main__":
    if sys.argv[2:]:
        asyncio.run(store(Path(sys.argv[2])))
    main(sys.argv[1])
