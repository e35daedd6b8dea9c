"""Resources with the same `apart` that failures have brought together. In virtual time."""

import asyncio

import pytest
from msgspec.structs import replace

from pydrm.agent.health.stability import RETENTION_S
from pydrm.core.commands.nodes import Describe, Even
from pydrm.core.commands.resources import Place
from pydrm.core.protocol_history import Since
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario
from tests.scenarios.built_in_kinds.references import references


class Feed:
    """
    A cluster of three nodes whose resources connect to one server.

    Attributes:
        reachable_from: The nodes that can connect. The connections of others fail.
        opened: How many connections the server has accepted.
    """

    def __init__(self, zones=""):
        self.cluster = AgentCluster()
        self.reachable_from = "a"
        self.opened = 0
        for name in "abc":
            actor = Actor()
            actor.script = self.connect
            self.cluster.add_node(name, actor, give_up_after=2)
        # Later protocols would mark the failing nodes as impaired, which an outage of the server does not.
        state = self.cluster.state
        state.set_settings(replace(state.settings, protocol=Since.PLACEMENT_CONSTRAINTS))
        for name, zone in zip("abc", zones, strict=False):
            incarnation = state.nodes[name].incarnation
            self.cluster.do(Describe(name, incarnation, kinds=("actor",), callbacks=(), labels={"zone": zone}))

    async def connect(self, hold):
        if hold.node in self.reachable_from:
            self.opened += 1
            hold.ready()
        while hold.node in self.reachable_from:
            await asyncio.sleep(2)
        raise ConnectionRefusedError

    async def run(self, seconds):
        """Let time pass, and rebalance as a leader does."""
        for _ in range(int(seconds) // 5):
            await asyncio.sleep(5)
            self.cluster.do(Even(max(node.incarnation for node in self.cluster.state.nodes.values())))
            self.cluster.do(Place())

    def holders(self, ids):
        assert self.cluster.is_open(*ids)
        return {self.cluster.claim(id).node for id in ids}


@pytest.mark.parametrize("ids", ["xy", "xyz"])
def test_group_is_separated_within_a_minute_of_each_outage(ids):
    async def scenario():
        feed = Feed()
        feed.cluster.add(*ids, apart="btc")
        for _ in range(2):
            feed.reachable_from = "a"
            await feed.run(25)
            assert feed.holders(ids) == {"a"}

            feed.reachable_from = "abc"
            await feed.run(60)
            assert len(feed.holders(ids)) == len(ids)
            await feed.run(60)

    run_scenario(scenario)


def test_pair_is_separated_across_zones():
    async def scenario():
        feed = Feed(zones="112")
        feed.reachable_from = "ab"
        feed.cluster.add("x", "y", apart="btc")
        await feed.run(25)
        assert feed.holders("xy") == {"a", "b"}

        feed.reachable_from = "abc"
        await feed.run(60)

        assert "c" in feed.holders("xy")

    run_scenario(scenario)


@pytest.mark.costly
def test_pair_that_only_one_node_can_open_gets_a_single_early_attempt():
    async def scenario():
        feed = Feed()
        feed.cluster.add("x", "y", apart="btc")
        await feed.run(25)
        feed.opened = 0

        await feed.run(RETENTION_S - 50)
        assert feed.opened == 1

        # Each makes its regular attempt, and no early one follows those.
        await feed.run(RETENTION_S)
        assert feed.opened == 3

    run_scenario(scenario)


def test_failure_is_remembered_if_the_pair_is_apart():
    async def scenario():
        feed = Feed()
        feed.reachable_from = "ac"
        feed.cluster.add("x", "y", apart="btc")

        await feed.run(120)

        assert (feed.holders("xy"), feed.opened) == ({"a", "c"}, 2)
        assert any(feed.cluster.assignment(id).failed for id in "xy")

    run_scenario(scenario)


def test_attempt_is_forgotten_with_its_resource():
    async def scenario():
        feed = Feed()
        agent = feed.cluster.nodes["a"].agent
        feed.cluster.add("x", "y", apart="btc")
        await feed.run(90)
        assert any("Stability" in path for path in references(agent, ["btc"]))

        feed.cluster.remove("x", "y")
        await feed.run(15)

        assert list(references(agent, ["btc"])) == []

    run_scenario(scenario)
