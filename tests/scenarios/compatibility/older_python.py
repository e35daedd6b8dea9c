"""
The node in `stored/9e84d92.python311.tar.xz`, whose definitions rely on how Python 3.11 parsed them.

Its `base64` ignored surplus padding. To store the node again, copy this module beside `stored_cluster.py` in a
checkout of that release, adapt its imports to that folder, and run it there with that Python.
"""

import asyncio
import tarfile
import tempfile
from pathlib import Path

from pydrm import Resource, ResourceManager
from tests.scenarios.compatibility.stored_cluster import HOOKS, stage

ARCHIVE = Path(__file__).with_name("stored") / "9e84d92.python311.tar.xz"

# By the id of a webhook: its key, and how the definition spells that.
KEYS = {
    "surplus": (bytes(24), "A" * 32 + "=="),
    "single": (bytes(24), "A" * 32 + "="),
    "missing": (bytes(25), "A" * 34),
}


def _webhook(id: str, key: str) -> Resource:
    url = f"http://{HOOKS[0]}:{HOOKS[1]}/{id}"
    return Resource(id, kind="webhook", url=url, topics="orders", secret=f"whsec_{key}", allow=["127.0.0.0/8"])


WEBHOOKS = [_webhook(id, spelling) for id, (_, spelling) in KEYS.items()]


def node(directory: Path) -> ResourceManager:
    return ResourceManager(cluster="orders", node="a", data_dir=directory / "a")


async def _store(directory: Path) -> None:
    """Store the webhooks, paused and with an event each."""
    async with stage(), node(directory) as drm:
        await drm.add(WEBHOOKS)
        await drm.pause(*KEYS)
        await drm.publish("orders", {"order": 1}, event_id="evt_1")


def _of_nobody(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(_store(Path(scratch)))
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            archive.add(Path(scratch, "a"), "a", filter=_of_nobody)
