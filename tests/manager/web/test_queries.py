"""Queries in a web worker never report a resource as missing because the node is out of reach."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from pydrm import Resource, ResourceManager, Unavailable
from pydrm.engine.disk.local_disk import LocalDisk
from tests.support.waiting import until


def queries(drm: ResourceManager) -> list[Callable[[], object]]:
    return [lambda: drm.get("r"), drm.resources, drm.assignments, drm.history, drm.audit, drm.budgets.list]


def test_queries_raise_until_the_worker_that_takes_over_has_joined(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pydrm.manager.web.process.is_web_worker", lambda: True)
    monkeypatch.setattr("pydrm.manager.dispatch._TAKEOVER_S", 0.01)
    resource = Resource("r", kind="websocket", url="ws://127.0.0.1:1")
    errors = []

    def finds(drm: ResourceManager) -> bool:
        try:
            assert drm.get("r") == resource
        except Unavailable as error:
            errors.append(str(error))
            return False
        return True

    async def scenario() -> None:
        async with ResourceManager(cluster="test", node="a", data_dir=tmp_path) as drm:
            await drm.add(resource)
        other_worker = LocalDisk().lock(tmp_path / "web-a")
        drm = ResourceManager(cluster="test", node="a", data_dir=tmp_path)

        async with drm.lifespan():
            for query in queries(drm):
                with pytest.raises(Unavailable, match="cannot reach"):
                    query()
            assert drm.status()["problem"] == "this node is not running"

            other_worker.release()
            await until(lambda: drm._node is not None)
            await until(lambda: finds(drm))

    asyncio.run(scenario())

    assert all("starting" in error for error in errors)
