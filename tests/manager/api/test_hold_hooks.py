"""`on_assigned` and `on_released`, between real nodes on loopback."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from pydrm import ConfigurationError, Hold, Resource, ResourceManager
from pydrm.testing.ports import Ports
from tests.support.waiting import until

RESOURCES = [f"r{number}" for number in range(40)]


class Diary:
    """Records the hook calls of all nodes in order. Each call takes a moment, like a database query."""

    def __init__(self) -> None:
        self.lines: dict[str, list[tuple[str, int]]] = {id: [] for id in RESOURCES}
        self.checkpoints: dict[str, list[Any]] = {id: [] for id in RESOURCES}

    def register(self, drm: ResourceManager) -> None:
        @drm.on_assigned
        async def load(hold: Hold) -> None:
            self.lines[hold.resource.id].append(("begins to load", hold.token))
            self.checkpoints[hold.resource.id].append(hold.last_checkpoint)
            await asyncio.sleep(0.01)
            self.lines[hold.resource.id].append(("loaded", hold.token))

        @drm.on_released()
        async def flush(hold: Hold) -> None:
            assert hold.valid
            await asyncio.sleep(0.01)
            hold.note_checkpoint(hold.token)
            self.lines[hold.resource.id].append(("flushed", hold.token))

        @drm.handler("line")
        async def line(hold: Hold) -> None:
            self.lines[hold.resource.id].append(("connects", hold.token))
            hold.ready()
            await asyncio.Event().wait()


@pytest.mark.costly
def test_in_a_deploy_each_resource_is_flushed_by_one_node_before_the_next_one_loads_it(tmp_path: Path) -> None:
    async def scenario() -> None:
        diary = Diary()
        with Ports() as ports:
            peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}

            def node(name: str) -> ResourceManager:
                drm = ResourceManager(
                    cluster="orders", node=name, bind=peers[name], peers=peers, data_dir=tmp_path / name
                )
                diary.register(drm)
                return drm

            drms = {name: node(name) for name in "abc"}
            await asyncio.gather(*(drm.start() for drm in drms.values()))
            await drms["a"].add(Resource(id, kind="line") for id in RESOURCES)

            def all_open(drm: ResourceManager) -> bool:
                return [row["state"] for row in drm.resources()] == ["open"] * len(RESOURCES)

            for name in "abc":
                await until(lambda: all(all_open(drm) for drm in drms.values()))
                await drms[name].stop()
                drms[name] = node(name)
                await drms[name].start()
            await until(lambda: all(all_open(drm) for drm in drms.values()))
            # While all stop at once, a node may get a resource, and give it up before it has loaded it.
            before = {id: [*lines] for id, lines in diary.lines.items()}
            await asyncio.gather(*(drm.stop() for drm in drms.values()))

        for id, lines in before.items():
            tokens = [token for what, token in lines if what == "loaded"]
            told = ("begins to load", "loaded", "connects", "flushed")
            assert lines == [(what, token) for token in tokens for what in told][:-1], id
            assert len(tokens) > 1
            assert tokens == sorted(set(tokens))
            assert diary.checkpoints[id][: len(tokens)] == [None, *tokens[:-1]]

    asyncio.run(scenario())


def test_generator_hook_is_rejected() -> None:
    drm = ResourceManager(cluster="orders", node="a")

    with pytest.raises(ConfigurationError, match="must not yield"):
        drm.on_assigned(lambda hold: (yield))
