"""Slow callbacks, in virtual time."""

import asyncio
import logging
import random

import pytest

from pydrm import Message
from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.agent.health.slow_calls import LOST, SLOW, SLOW_CALL_S
from pydrm.core.state.records.assignments import Condition
from pydrm.handlers.delivery.callbacks import Retried
from pydrm.handlers.delivery.calling import MessageCall
from pydrm.handlers.delivery.counters import Counts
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
                context_of(hold).lease.call_begins()
                await asyncio.sleep(seconds)
                context_of(hold).lease.call_ends()
            context_of(hold).lease.call_begins()
            await returns.wait()
            context_of(hold).lease.call_ends()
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


def test_retry_that_hangs_is_shown_before_the_last_failure() -> None:
    async def scenario() -> None:
        attempts, returns = [], asyncio.Event()

        async def store(message: Message) -> None:
            attempts.append(message)
            if len(attempts) == 1:
                raise ConnectionError("the database is down")
            await returns.wait()

        async def script(hold: Hold) -> None:
            hold.ready()
            callback = Retried("store", store, context_of(hold).clock, random.Random(1))
            await MessageCall(
                callback, Message("m", hold), context_of(hold), Counts(), logging.getLogger("pydrm")
            ).run()
            await asyncio.Event().wait()

        cluster = AgentCluster()
        cluster.add_node("a").actor.script = script
        cluster.add("r")
        await asyncio.sleep(SLOW_CALL_S / 2)
        stuck = cluster.claim("r").detail
        assert stuck.startswith("callback 'store' is stuck on the message: ConnectionError")

        await asyncio.sleep(2 * SLOW_CALL_S)
        assert cluster.claim("r").detail == f"{SLOW}; last failure: {stuck}"
        assert cluster.claim("r").condition is Condition.RETRYING
        returns.set()
        await until(lambda: cluster.is_open("r") and cluster.claim("r").detail == "")

    run_scenario(scenario)


def test_hanging_callback_does_not_make_a_disconnected_resource_look_open(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        line = Line()

        async def script(hold: Hold) -> None:
            context_of(hold).connection.opened(line)
            hold.ready()
            context_of(hold).lease.call_begins()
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
