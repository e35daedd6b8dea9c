"""Three nodes in one process, over loopback: joining, handing over, leaving."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from pydrm import Hold, Resource, ResourceManager
from pydrm.testing.ports import Ports
from pydrm.testing.third_party import ThirdParty
from tests.core.build import numbered
from tests.support.waiting import PATIENCE_S, until


class Trio:
    """Nodes a, b and c, and the third party that their resources are connected to."""

    def __init__(self, ports: Ports, third_party: ThirdParty, directory: Path, **options: Any) -> None:
        self.third_party = third_party
        self._peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        self._directory = directory
        self._options = options
        self.nodes = {name: self._manager(name) for name in "abc"}

    def _manager(self, name: str) -> ResourceManager:
        return ResourceManager(
            cluster="orders",
            node=name,
            bind=self._peers[name],
            peers=self._peers,
            data_dir=self._directory / name,
            **self._options,
        )

    async def start(self) -> None:
        await asyncio.gather(*(node.start() for node in self.nodes.values()))

    async def stop(self) -> None:
        await asyncio.gather(*(node.stop() for node in self.nodes.values()))

    def restarted(self, name: str) -> ResourceManager:
        self.nodes[name] = self._manager(name)
        return self.nodes[name]

    def resources(self, count: int) -> list[Resource]:
        return [Resource(name, kind="websocket", url=self.third_party.url) for name in numbered(count)]

    async def until_open(self, count: int, seen_by: str = "a") -> None:
        await until(lambda: sum(row["state"] == "open" for row in self.nodes[seen_by].resources()) == count)


def run_scenario(directory: Path, scenario: Callable[[Trio], Awaitable[None]], **options: Any) -> None:
    async def run() -> None:
        async with ThirdParty() as third_party:
            trio = Trio(ports, third_party, directory, **options)
            await trio.start()
            try:
                await scenario(trio)
            finally:
                await trio.stop()

    with Ports() as ports:
        asyncio.run(run())


@pytest.mark.costly
def test_a_stopping_node_hands_over_and_the_others_keep_their_connections(tmp_path: Path) -> None:
    async def scenario(trio: Trio) -> None:
        await trio.nodes["a"].add(trio.resources(60))
        await trio.until_open(60)
        diary = trio.third_party.diary
        stopped_s = time.monotonic()

        await trio.nodes["c"].stop()
        await trio.until_open(60)

        assert diary.loads("ab") == {"a": 30, "b": 30}
        assert diary.overlaps() == []
        assert diary.ended(stopped_s, nodes="ab") == []

    run_scenario(tmp_path, scenario)


@pytest.mark.costly
def test_a_restarted_node_gets_its_share_under_higher_tokens(tmp_path: Path) -> None:
    async def scenario(trio: Trio) -> None:
        await trio.nodes["a"].add(trio.resources(60))
        await trio.until_open(60)
        await trio.nodes["c"].stop()
        await trio.until_open(60)
        diary = trio.third_party.diary
        came_s = time.monotonic()

        await trio.restarted("c").start()
        await until(lambda: diary.loads("abc") == {"a": 20, "b": 20, "c": 20})

        assert {move.target for move in diary.moves(came_s)} == {"c"}
        assert len(diary.moves(came_s)) == 20
        assert diary.overlaps() == []
        assert diary.tokens_out_of_order() == []

    run_scenario(tmp_path, scenario)


@pytest.mark.costly
def test_configured_resources_are_not_all_opened_by_the_first_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # However slow the machine is.
    monkeypatch.setattr("pydrm.manager.lifecycle.seeding.PEERS_TIMEOUT_S", 30)

    async def scenario(ports: Ports) -> None:
        async with ThirdParty() as third_party:
            names = numbered(30)
            resources = [Resource(name, kind="websocket", url=third_party.url) for name in names]
            trio = Trio(ports, third_party, tmp_path, resources=resources)
            await trio.start()
            await trio.until_open(30)

            assert len(third_party.diary.stays()) == 30, "each was opened once and never moved"
            await trio.stop()

    with Ports() as ports:
        asyncio.run(scenario(ports))


@pytest.mark.costly
def test_nodes_that_stop_together_do_not_wait_for_drain_timeout(tmp_path: Path) -> None:
    """Handing over ends when no other node can take the resources."""

    async def scenario(trio: Trio) -> None:
        await trio.nodes["a"].add(trio.resources(30))
        await trio.until_open(30)

        async with asyncio.timeout(PATIENCE_S):
            await trio.stop()

        assert trio.third_party.diary.held() == {}

    run_scenario(tmp_path, scenario, drain_timeout=300)


def test_only_nodes_with_the_handler_hold_a_kind(tmp_path: Path) -> None:
    """An app is deployed to one node after the other."""

    async def scenario(trio: Trio) -> None:
        async def mqtt(hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

        trio.nodes["a"].handler("mqtt", mqtt)
        await trio.nodes["a"].add(Resource(name, kind="mqtt") for name in numbered(3))

        await until(lambda: {(row["holder"], row["state"]) for row in trio.nodes["a"].resources()} == {("a", "open")})

    run_scenario(tmp_path, scenario)
