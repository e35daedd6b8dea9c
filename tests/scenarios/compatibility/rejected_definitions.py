"""
The node in `stored/fe0f33a.rejected.tar.xz`, which has definitions that 0.10.2 accepted and `add` now rejects.

To store it again, copy this module beside `stored_cluster.py` in a checkout of that release, adapt its imports to that
folder, and run it there.
"""

import asyncio
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from pydrm import Resource, ResourceManager
from tests.scenarios.compatibility.definitions import SECRET
from tests.scenarios.compatibility.stored_cluster import HOOKS, stage

ARCHIVE = Path(__file__).with_name("stored") / "fe0f33a.rejected.tar.xz"

_SERVER = "{}:{}".format(*HOOKS)
_POLL = {"kind": "http_poll", "interval": 3600}
_SOCKET = {"kind": "websocket"}
_HOOK = {"kind": "webhook", "topics": "orders", "secret": SECRET, "allow": ["127.0.0.0/8"]}


def _resource(id: str, required: dict[str, Any], rest: str = "", **fields: Any) -> Resource:
    scheme = "ws" if required is _SOCKET else "http"
    return Resource(id, url=f"{scheme}://{_SERVER}/{id}{rest}", **required, **fields)


# These continue to run.
RUNNING = [
    _resource("age", _SOCKET, max_age="old"),
    _resource("option", _SOCKET, "/{max_age}", max_age=60),
    _resource("position", _SOCKET, decode="json", checkpoint_field="id"),
    _resource("json", _SOCKET, subscribe='{{"symbol": {symbol}}}', symbol="btc"),
    _resource("typo", _POLL, folow_redirects=True),
    _resource("labels", _POLL, requires="region=eu", apart=7),
    _resource("callback", _POLL, on_message="app"),
    _resource("empty", _POLL, proxy=""),
    _resource("fragment", _POLL, "/{name}/orders", name="a#b"),
    Resource("port", url=f"http://{HOOKS[0]}{{rest}}", rest=f":{HOOKS[1]}/port", **_POLL),
    _resource("header", _HOOK, headers={"Authorization": "Bearer {env:KEY}"}),
    _resource("schedule", _HOOK, retry_schedule="gold"),
]

# These ask for a protection that would be ignored. Each has the name of its invalid field.
UNPROTECTED = [
    _resource("proxy", _HOOK, proxy=_SERVER),
    _resource("tls_ca", _POLL, tls_ca="ca.pem"),
    _resource("on_request", _POLL, on_request=7),
    _resource("adress_guard", _SOCKET, adress_guard=True),
]

STORED_RESOURCES = [*RUNNING, *UNPROTECTED]
WEBHOOKS = [resource.id for resource in STORED_RESOURCES if resource.kind == "webhook"]
WITH_CHECKPOINT = [resource.id for resource in STORED_RESOURCES if resource.kind == "websocket"]


def node(directory: Path) -> ResourceManager:
    return ResourceManager(cluster="orders", node="a", data_dir=directory / "a", readable_variables=["KEY"])


async def _store(directory: Path) -> None:
    """Store the resources with their checkpoints, and an event for each webhook, which is paused."""
    async with stage(), node(directory) as drm:
        await drm.add(STORED_RESOURCES)
        for id in WITH_CHECKPOINT:
            await drm.set_checkpoint(id, f"position of {id}")
        await drm.pause(*WEBHOOKS)
        await drm.publish("orders", {"order": 1}, event_id="evt_1")


def _of_nobody(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, mtime=0, uname="", gname="", deep=False)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(_store(Path(scratch)))
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            archive.add(Path(scratch, "a"), "a", filter=_of_nobody)
