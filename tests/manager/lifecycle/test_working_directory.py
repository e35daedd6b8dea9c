"""Relative paths refer to the working directory in which the node first started."""

import asyncio

from pydrm import Client, Resource, ResourceManager
from pydrm.testing.ports import Ports


def test_later_chdir_does_not_affect_the_node(tmp_path, monkeypatch):
    first, later, token = tmp_path / "first", tmp_path / "later", "t" * 32
    first.mkdir()
    later.mkdir()
    (first / "token").write_text(token)
    resource = Resource("r", kind="websocket", url="ws://127.0.0.1:1")

    async def program(admin):
        monkeypatch.chdir(later)
        drm = ResourceManager.load(cluster="c", node="a", data_dir="data", admin=admin, admin_token_file="token")
        monkeypatch.chdir(first)
        async with drm:
            monkeypatch.chdir(later)
            await asyncio.to_thread(Client([admin], token_file=first / "token").add, resource)
        async with drm:
            assert drm.get("r") == resource

    with Ports() as ports:
        asyncio.run(program(f"127.0.0.1:{ports.reserve()}"))

    assert list(later.iterdir()) == []
