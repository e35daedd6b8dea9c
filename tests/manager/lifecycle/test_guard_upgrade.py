"""A resource with `address_guard` enters the cluster only once no older node can hold it."""

import asyncio
import json

import pytest

from pydrm import ClusterRefused, FileSource, HttpPoll, ResourceManager
from pydrm.agent.leader.upgrade import UpgradeWait
from tests.handlers.http_server import site
from tests.support.waiting import until


def test_new_cluster_accepts_a_guarded_resource_at_once():
    async def scenario():
        async with site() as at, ResourceManager(cluster="c", node="a") as drm:
            await drm.add(HttpPoll("p", url=at.url, interval=60, address_guard=["127.0.0.1"]))
            await until(lambda: at.asked)

    asyncio.run(scenario())


def test_guarded_resources_wait_for_the_upgrade(monkeypatch, tmp_path, caplog):
    monkeypatch.setattr(UpgradeWait, "due", lambda *_: None)
    monkeypatch.setattr(UpgradeWait, "is_over", False)
    monkeypatch.setattr("pydrm.manager.lifecycle.seeding.UPGRADE_POLL_S", 0.01)
    monkeypatch.setattr("pydrm.sources.sync.UPGRADE_POLL_S", 0.01)

    async def scenario():
        async with site() as at:

            def poll(id, guard=("127.0.0.1",)):
                return HttpPoll(id, url=at.url, interval=60, address_guard=guard)

            path = tmp_path / "list.json"
            path.write_text(json.dumps([poll("listed").to_dict()]))
            async with ResourceManager(cluster="c", node="a", resources=[poll("seeded"), poll("plain", False)]) as drm:
                for guarded in (poll("added"), FileSource("s", path=str(path), defaults={"address_guard": True})):
                    with pytest.raises(ClusterRefused, match="pydrm upgrade"):
                        await drm.add(poll("other", False), guarded)
                await drm.add(FileSource("list", path=str(path)))
                await until(lambda: "address_guard" in drm.resource("list")["detail"])
                assert {row["id"] for row in drm.resources()} == {"list", "plain"}
                with pytest.raises(ClusterRefused, match="pydrm upgrade"):
                    await drm.applied.add(poll("applied"))

                await drm.finish_upgrade()

                await drm.add(poll("added"))
                await until(lambda: drm.get("seeded") and drm.get("listed"))
                await until(lambda: "added 'seeded' after the upgrade" in caplog.text)

    asyncio.run(scenario())
