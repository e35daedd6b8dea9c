"""`pydrm apply --prune` on a real node that has resources in its own configuration."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from pydrm import Hold, Resource, ResourceManager
from pydrm.admin import AdminServer
from pydrm.cli.commands import apply as apply_command
from pydrm.cli.exits import Exit
from pydrm.cli.main import main


def feed(id: str) -> Resource:
    return Resource(id, kind="feed")


@asynccontextmanager
async def started(directory: Path, *configured: str) -> AsyncIterator[ResourceManager]:
    resources = [{"id": id, "kind": "feed"} for id in configured]
    drm = ResourceManager(cluster="orders", node="a", data_dir=directory / "data", resources=resources)

    @drm.handler("feed")
    async def hold_open(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    async with drm:
        yield drm


async def prune(drm: ResourceManager, directory: Path, *ids: str, fields: str = "") -> set[str]:
    """Apply a file with *ids*; return the feeds that the cluster has then."""
    path = directory / "orders.toml"
    entries = [f'[[pydrm.resources]]\nid = "{id}"\nkind = "feed"\n{fields}\n' for id in ids]
    path.write_text('[pydrm]\ncluster = "orders"\n' + "".join(entries))
    async with AdminServer(drm, "127.0.0.1:0") as server:
        assert await asyncio.to_thread(main, ["apply", str(path), "--prune", "--admin", server.url]) == Exit.OK
    return {row["id"] for row in drm.resources() if row["kind"] == "feed" and drm.get(row["id"]) is not None}


@pytest.mark.parametrize("room", [1000, 0], ids=["remembered", "too many ids to remember"])
@pytest.mark.parametrize("fields", ["", "depth = 5"], ids=["unchanged", "changed"])
def test_prune_removes_only_listed_node_added_resources_not_added_by_the_app(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, room: int, fields: str
) -> None:
    monkeypatch.setattr(apply_command, "_LISTED_BYTES_MAX", room)

    async def scenario() -> None:
        async with started(tmp_path, "kept", "dropped", "never listed", "added again") as drm:
            await drm.add(feed("of the app"))
            await prune(drm, tmp_path, "kept", "dropped", "added again", "of the app", fields=fields)
            await drm.add(drm.get("added again"))

            assert await prune(drm, tmp_path, "kept") == {"kept", "never listed", "added again", "of the app"}
            assert await drm.applied.remove("never listed") == []

    asyncio.run(scenario())


def test_prune_removes_a_resource_restored_by_an_outdated_configuration(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with started(tmp_path) as drm:
            await prune(drm, tmp_path, "btc", "xrp")
            assert await prune(drm, tmp_path, "btc") == {"btc"}
            assert await prune(drm, tmp_path, "btc") == {"btc"}
        async with started(tmp_path, "btc", "xrp") as drm:
            assert drm.get("xrp") is not None

            assert await prune(drm, tmp_path, "btc") == {"btc"}

    asyncio.run(scenario())
