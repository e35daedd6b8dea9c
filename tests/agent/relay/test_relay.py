"""Handlers that ask for another connection, in virtual time."""

import asyncio

import pytest

from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.outcomes.progress import STABLE_S
from pydrm.core.commands.handles import GiveUp
from pydrm.core.state.records.assignments import Phase
from pydrm.errors import Reconnect
from tests.agent.agent_cluster import AgentCluster, run_scenario, until


@pytest.mark.costly
def test_long_lived_connection_is_replaced_immediately_under_the_same_token() -> None:
    async def scenario() -> None:
        runs: list[tuple[int, float]] = []

        async def script(hold: Hold) -> None:
            runs.append((hold.token, asyncio.get_running_loop().time()))
            hold.ready()
            await asyncio.sleep(STABLE_S)
            raise Reconnect("a new day")

        cluster = AgentCluster()
        node = cluster.add_node("a")
        node.actor.script = script
        cluster.add("r")
        await until(lambda: len(runs) == 50, timeout_s=50 * STABLE_S + 1)

        assert {token for token, _ in runs} == {cluster.assignment("r").holder.token}
        assert runs[-1][1] - runs[0][1] < 49 * STABLE_S + 1

    run_scenario(scenario)


def test_repeated_reconnect_requests_back_off_like_failures() -> None:
    """It does not count as a failure: the resource is neither moved nor quarantined."""

    async def scenario() -> None:
        async def refused(hold: Hold) -> None:
            raise OSError("refused")

        async def asks(hold: Hold) -> None:
            hold.ready()
            raise Reconnect("always")

        cluster = AgentCluster()
        node = cluster.add_node("a")
        scripts = {"refused": refused, "asks": asks}

        async def script(hold: Hold) -> None:
            await scripts[hold.resource.id](hold)

        node.actor.script = script
        cluster.add("refused", "asks")
        await until(lambda: cluster.assignment("refused").phase is Phase.SUSPENDED)
        # Each further try of the refused one comes after the quarantine, a minute later.
        await asyncio.sleep(600)

        assert 2 <= node.actor.runs["asks"] <= node.actor.runs["refused"] + 10
        assert cluster.assignment("asks").holder is not None
        given_up = [command for command in cluster.commands if isinstance(command, GiveUp)]
        assert {failure.resource for command in given_up for failure in command.failures} == {"refused"}

    run_scenario(scenario)
