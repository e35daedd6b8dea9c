"""The pacing of failure reports and give-ups, in virtual time."""

import asyncio

import pytest

from pydrm.agent.reports.report_queue import PACE_S
from pydrm.core.state.records.assignments import Condition
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario, until
from tests.agent.handles.handlers import given_up, refusing

IDS = [f"r{number}" for number in range(60)]


@pytest.mark.costly
def test_repeated_failures_are_paced_but_a_first_failure_is_not():
    async def scenario():
        cluster = AgentCluster()
        cluster.add_node("a", refusing(Actor()), give_up_after=0)
        cluster.add(*IDS)
        await asyncio.sleep(1)
        before = len(cluster.reports())
        await asyncio.sleep(10 * PACE_S)

        assert 5 <= len(cluster.reports()) - before <= 10
        for id in ("x", "y"):
            cluster.add(id)
            await asyncio.sleep(PACE_S / 4)
            assert cluster.condition(id) is Condition.RETRYING

    run_scenario(scenario)


@pytest.mark.costly
def test_give_ups_are_paced_while_every_node_fails():
    async def scenario():
        cluster = AgentCluster()
        for name in "ab":
            cluster.add_node(name, refusing(Actor()), give_up_after=1)
        for id in IDS:
            cluster.add(id)
            await asyncio.sleep(PACE_S / 10)
        await until(lambda: len(cluster.state.quarantined) == len(IDS))

        assert len(given_up(cluster)) <= 24

    run_scenario(scenario)


def test_give_ups_are_not_paced_if_another_node_succeeds():
    async def scenario():
        cluster = AgentCluster()
        cluster.add_node("a", refusing(Actor()), give_up_after=1)
        cluster.add_node("b")
        for id in IDS[:6]:
            cluster.add(id)
            await asyncio.sleep(PACE_S / 3)
            assert cluster.is_open(id, by="b")

        assert len(given_up(cluster)) >= 3

    run_scenario(scenario)
