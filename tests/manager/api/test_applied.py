"""`drm.applied`, on a real node: what `pydrm apply` has added belongs to a source, until the app adds it too."""

import asyncio

import pytest

from pydrm import ClusterRefused, Hold, Resource, ResourceManager
from pydrm.sources.names import APPLIED
from tests.support.waiting import until


def manager() -> tuple[ResourceManager, list[str]]:
    """Return a manager, and a list of the resources that it has opened."""
    drm = ResourceManager(cluster="orders", node="a")
    opened: list[str] = []

    @drm.handler("feed")
    async def feed(hold: Hold) -> None:
        opened.append(hold.resource.id)
        hold.ready()
        await asyncio.Event().wait()

    return drm, opened


def feed(id: str, **fields: object) -> Resource:
    return Resource(id, kind="feed", **fields)


def owners(drm: ResourceManager) -> dict[str, str | None]:
    return {row["id"]: row["source"] for row in drm.resources() if row["id"] != APPLIED}


def test_prune_removes_only_applied_resources_not_added_since() -> None:
    """A resource that changes its owner stays open."""
    drm, opened = manager()

    async def main() -> None:
        async with drm:
            await drm.add(feed("app"), feed("changed"))
            await drm.applied.add([feed("changed", url="new"), feed("r1"), feed("r2")])
            assert owners(drm) == {"app": None, "changed": None, "r1": APPLIED, "r2": APPLIED}
            assert drm.get("changed") == feed("changed", url="new")
            await until(lambda: opened.count("changed") == 2 and "r2" in opened)

            await drm.add(feed("r2"))
            assert await drm.applied.remove("app", "changed", "r1", "r2", "never was") == ["r1"]
            await until(lambda: owners(drm) == dict.fromkeys(("app", "changed", "r2")))
            assert opened.count("r2") == 1

    asyncio.run(main())


def test_applied_source_adds_its_resources_and_removes_them_with_itself(tmp_path) -> None:
    drm, _ = manager()
    path = tmp_path / "feeds.json"
    path.write_text('[{"id": "r1", "kind": "feed"}]')

    async def main() -> None:
        async with drm:
            await drm.applied.add(Resource("feeds", kind="source.file", path=str(path)))
            await until(lambda: owners(drm) == {"feeds": APPLIED, "r1": "feeds"})
            await drm.applied.remove("feeds")
            await until(lambda: owners(drm) == {})

    asyncio.run(main())


def test_source_that_cannot_own_resources_yet_gives_a_remedy() -> None:
    drm, _ = manager()

    async def main() -> None:
        async with drm:
            await drm.applied.add(feed("r1"))
            await drm.pause(APPLIED)
            with pytest.raises(ClusterRefused, match=f"run `pydrm resume {APPLIED}`"):
                await drm.applied.remove("r1")
            await drm.remove(APPLIED)
            await until(lambda: not drm.resources())
            await drm.add(feed(APPLIED))
            with pytest.raises(ClusterRefused, match="is a resource of kind 'feed': remove it"):
                await drm.applied.add(feed("r1"))

    asyncio.run(main())
