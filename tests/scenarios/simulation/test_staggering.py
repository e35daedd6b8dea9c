"""Planned moves leave one resource of an anti-affinity group open, as the third party sees it."""

import asyncio
from collections import Counter

import pytest

from pydrm import Hold, Resource
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.host import SimHost
from tests.scenarios.simulation.build import CLUSTERS

DRAIN_TIMEOUT_S = 20.0


class Feeds:
    """Five nodes. Each feed has two connections, and a handshake takes half a second."""

    def __init__(self, count: int, down: tuple[str, ...] = (), ready_after_s: float = 0.0) -> None:
        self._ready_after_s = ready_after_s
        self.open: dict[str, str] = {}
        self.dark: list[str] = []
        self.hanging: set[str] = set()
        self.cluster = SimulatedCluster(1, nodes=5, set_up=self._set_up)
        CLUSTERS.append(self.cluster)
        self.cluster.run(3.0)
        for name in down:
            self.cluster.stop(name)
        self.cluster.run(2.0)
        for number in range(2 * count):
            self.cluster.add(Resource(f"f{number // 2}-{number % 2}", kind="feed", apart=f"f{number // 2}"), via="a")
        self.cluster.run(2.0)
        assert len(self.open) == 2 * count

    def _set_up(self, manager: ResourceManager, host: SimHost) -> None:
        @manager.handler("feed")
        async def feed(hold: Hold) -> None:
            id, group = hold.resource.id, str(hold.resource["apart"])
            await asyncio.sleep(3600 if id in self.hanging else 0.5)
            self.open[id] = host.name
            try:
                await asyncio.sleep(self._ready_after_s)
                hold.ready()
                await asyncio.Event().wait()
            finally:
                del self.open[id]
                if not any(other.startswith(f"{group}-") for other in self.open):
                    self.dark.append(group)

    def holders(self, group: str = "f0") -> list[str]:
        return [self.open[f"{group}-{number}"] for number in (0, 1)]

    def others(self) -> list[str]:
        """The nodes that hold no connection of the first feed."""
        return [name for name in self.cluster.nodes if name not in self.holders()]


@pytest.mark.parametrize("how", ["drain", "stop"])
def test_two_nodes_that_hand_over_at_once_leave_every_feed_a_connection(how: str):
    feeds = Feeds(10)
    leaving, via = feeds.holders(), feeds.others()[0]

    for name in leaving:
        feeds.cluster.stop(name) if how == "stop" else feeds.cluster.cordon(name, via=via, drains=True)
    feeds.cluster.run(5.0)

    assert feeds.dark == []
    assert len(feeds.open) == 20
    assert not set(leaving) & set(feeds.open.values())


def test_rebalancing_leaves_every_feed_a_connection():
    feeds = Feeds(20, down=("d", "e"))

    feeds.cluster.start("d")
    feeds.cluster.start("e")
    feeds.cluster.run(8.0)

    assert feeds.dark == []
    assert Counter(feeds.open.values()) == dict.fromkeys("abcde", 8)


def test_two_manual_moves_are_staggered():
    feeds = Feeds(1)
    targets = feeds.others()[:2]

    for number, name in enumerate(targets):
        feeds.cluster.move(f"f0-{number}", name, via=name)
    feeds.cluster.run(3.0)

    assert feeds.dark == []
    assert feeds.holders() == targets


def test_drain_waits_a_bounded_time_for_a_group_member_in_failover():
    feeds = Feeds(1)
    (dead, drained), via = feeds.holders(), feeds.others()[0]
    feeds.hanging.add("f0-0")
    feeds.cluster.kill(dead)
    feeds.cluster.run(4.0)

    feeds.cluster.cordon(drained, via=via, drains=True)
    feeds.cluster.run(DRAIN_TIMEOUT_S / 2)
    waiting_at = feeds.open["f0-1"]
    feeds.cluster.run(DRAIN_TIMEOUT_S / 2 + 1.0)

    assert waiting_at == drained
    assert feeds.open["f0-1"] != drained


def test_stop_hands_over_in_time_if_a_group_member_does_not_open(caplog: pytest.LogCaptureFixture):
    feeds = Feeds(1)
    stopped, target = feeds.holders()[1], feeds.others()[0]
    feeds.hanging.add("f0-0")
    feeds.cluster.move("f0-0", target, via=target)
    feeds.cluster.run(0.5)

    feeds.cluster.stop(stopped)
    feeds.cluster.run(DRAIN_TIMEOUT_S - 2.0)

    assert not feeds.cluster.nodes[stopped].host.alive
    assert feeds.open["f0-1"] != stopped
    assert "not handed over" not in caplog.text


def test_a_resource_that_waits_for_its_turn_is_paused_at_once():
    feeds = Feeds(1)
    first, second = feeds.others()[:2]
    feeds.hanging.add("f0-0")
    feeds.cluster.move("f0-0", first, via=first)
    feeds.cluster.run(0.5)
    feeds.cluster.move("f0-1", second, via=first)
    feeds.cluster.run(1.0)
    assert list(feeds.open) == ["f0-1"]

    feeds.cluster.pause_resource("f0-1", via=first)
    feeds.cluster.run(1.0)

    assert feeds.open == {}


def test_connections_that_are_not_ready_yet_take_turns_too():
    feeds = Feeds(1, ready_after_s=5.0)
    leaving, via = feeds.holders(), feeds.others()[0]

    for name in leaving:
        feeds.cluster.cordon(name, via=via, drains=True)
    feeds.cluster.run(10.0)

    assert feeds.dark == []
    assert not set(leaving) & set(feeds.holders())
