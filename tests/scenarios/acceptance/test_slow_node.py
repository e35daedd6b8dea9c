"""One node's links become slow and stay slow. The delay grows gradually, so that no heartbeat is missed."""

import asyncio
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from pydrm.testing.processes import links
from tests.scenarios.acceptance.scenario import Scenario, make_scenario
from tests.support.waiting import wait_until

GROWTH = 0.3  # seconds of delay per second


class Delay:
    """Makes the proxies between the nodes delay data without reordering it."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self._slow: list[asyncio.Event] = []
        self._began_s = self._delay_s = 0.0
        patch.setattr(links, "_pump", self._pump)

    def grow(self, scenario: Scenario, directions: Iterable[links.Direction], delay_s: float) -> None:
        self._began_s, self._delay_s = time.monotonic(), delay_s
        self._slow = [scenario.cluster.links._flowing[direction] for direction in directions]
        scenario.witness.watch(delay_s / GROWTH)

    def end(self) -> None:
        self._slow = []

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: asyncio.Event) -> None:
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def deliver() -> None:
            while (item := await queue.get())[1]:
                await asyncio.sleep(item[0] - time.monotonic())
                writer.write(item[1])
                await writer.drain()
            writer.write_eof()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(deliver())
            while data := await reader.read(links.CHUNK_BYTES):
                now = time.monotonic()
                delay_s = min(self._delay_s, GROWTH * (now - self._began_s)) if direction in self._slow else 0
                queue.put_nowait((now + delay_s, data))
            queue.put_nowait((0, b""))


def test_resources_fail_over_from_a_lagging_follower(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    delay = Delay(monkeypatch)
    with make_scenario(tmp_path, resources=30, lease_ttl_s=3, with_links=True) as scenario:
        scenario.start_all()
        slow = scenario.others(scenario.cluster.leader())[0]
        healthy, began_s = scenario.others(slow), time.monotonic()

        delay.grow(scenario, [(name, slow) for name in healthy], 2.4)

        scenario.settle(healthy, began_s)
        wait_until(lambda: "until its link to the leader is faster" in scenario.cluster[slow].status()["problem"])
        wait_until(lambda: f"seen by {slow}: NO LEASE" in scenario.cluster[slow].cli("status").stdout)

        delay.end()

        scenario.settle("abc", time.monotonic())
        scenario.verify()


def test_slow_leader_costs_healthy_nodes_no_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The lease is twice the default, so that a busy machine doesn't close connections. So is the delay."""
    delay = Delay(monkeypatch)
    with make_scenario(tmp_path, resources=30, lease_ttl_s=6, with_links=True) as scenario:
        scenario.start_all()
        slow = scenario.cluster.leader()
        healthy, began_s = scenario.others(slow), time.monotonic()

        delay.grow(scenario, [(slow, name) for name in healthy], 2.4)
        scenario.witness.watch(6)

        assert scenario.diary.ended(began_s, nodes=healthy) == []
        wait_until(lambda: scenario.cluster[healthy[0]].status()["leader"] in healthy)
        scenario.wait_held(scenario.ids)
        scenario.verify()
        delay.end()
