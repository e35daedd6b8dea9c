"""Slow callbacks, in virtual time."""

from __future__ import annotations

import asyncio
import logging

import pytest

from pydrm.agent.handles.hold import Hold
from pydrm.agent.reports.slow_calls import LOST, SLOW, SLOW_CALL_S
from pydrm.core.state.records.assignments import Condition
from tests.agent.agent_cluster import AgentCluster, run_scenario, until


class Line:
    """A connection that is lost when the test says so."""

    is_open = True

    def reconnect(self, why: str) -> None:
        raise AssertionError("nothing asks for that")


def test_slow_callback_is_shown_until_it_returns(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        returns = asyncio.Event()

        async def script(hold: Hold) -> None:
            hold.ready("with a remark")
            for seconds in [SLOW_CALL_S - 1] * 5:
                hold.call_begins()
                await asyncio.sleep(seconds)
                hold.call_ends()
            hold.call_begins()
            await returns.wait()
            hold.call_ends()
            await asyncio.Event().wait()

        cluster = AgentCluster()
        cluster.add_node("a").actor.script = script
        cluster.add("r")
        await asyncio.sleep(5 * SLOW_CALL_S)
        assert cluster.assignment("r").holder.detail == "with a remark"
        assert not caplog.records

        await until(lambda: cluster.assignment("r").holder.detail == SLOW)
        assert cluster.is_open("r")
        returns.set()
        await until(lambda: cluster.assignment("r").holder.detail == "with a remark")

    caplog.set_level(logging.WARNING, logger="pydrm")
    run_scenario(scenario)
    assert [(record.resource, record.getMessage()) for record in caplog.records] == [
        (
            "r",
            "a callback has been running for more than 10 s; further messages are delayed resource=r token=3 node=a",
        )
    ]


def test_hanging_callback_does_not_make_a_disconnected_resource_look_open(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        line = Line()

        async def script(hold: Hold) -> None:
            hold.connected(line)
            hold.ready()
            hold.call_begins()
            await asyncio.Event().wait()

        cluster = AgentCluster()
        cluster.add_node("a").actor.script = script
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        line.is_open = False
        await until(lambda: not cluster.is_open("r"))

        holder = cluster.assignment("r").holder
        assert (holder.condition, holder.detail) == (Condition.RETRYING, LOST)

    run_scenario(scenario)
    assert [record.getMessage() for record in caplog.records] == [
        f"{LOST}; further messages are delayed resource=r token=3 node=a"
    ]
