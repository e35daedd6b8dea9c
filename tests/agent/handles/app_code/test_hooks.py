"""The app's hooks at the start and end of a hold, in virtual time."""

import asyncio

import pytest

from pydrm import Temporary
from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.interface.hold import Hold
from pydrm.core.state.records.assignments import Condition
from tests.agent.agent_cluster import AgentCluster, run_scenario, until


def test_hook_is_notified_of_lease_expiry_and_the_node_reloads() -> None:
    """Another node may hold the resource by then."""

    async def scenario() -> None:
        told: list[tuple[str, bool]] = []
        hooks = HoldHooks()

        async def load(hold: Hold) -> None:
            told.append(("assigned", hold.valid))

        async def flush(hold: Hold) -> None:
            await asyncio.sleep(0.1)
            told.append(("released", hold.valid))

        hooks.on_assigned(load)
        hooks.on_released(flush)
        cluster = AgentCluster()
        node = cluster.add_node("a", hooks=hooks)
        cluster.add("r")
        await until(lambda: cluster.is_open("r", by="a"))

        node.lose_lease()
        node.regain_lease()
        await until(lambda: len(told) == 3)

        assert told == [("assigned", True), ("released", False), ("assigned", True)]

    run_scenario(scenario)


@pytest.mark.parametrize("others", [0, 1])
def test_no_other_app_code_runs_after_a_hook_blocks_past_lease_expiry(
    others: int,
) -> None:
    """Nothing can cancel the handler meanwhile, and another node may hold the resource when the loop resumes."""

    async def scenario() -> None:
        called: list[str] = []
        hooks = HoldHooks()

        async def block(hold: Hold) -> None:
            called.append("first")
            if len(called) == 1:
                node.lease.deadline = float("-inf")

        async def load(hold: Hold) -> None:
            called.append("second")

        async def run(hold: Hold) -> None:
            called.append("handler")
            await node.actor.keep(hold)

        for hook in (block, *[load] * others):
            hooks.on_assigned(hook)
        cluster = AgentCluster()
        node = cluster.add_node("a", hooks=hooks)
        node.actor.script = run
        cluster.add("r")
        await asyncio.sleep(1)
        assert called == ["first"]

        node.lose_lease()
        node.regain_lease()
        await until(lambda: cluster.is_open("r", by="a"))

        assert called == ["first", "first", *["second"] * others, "handler"]

    run_scenario(scenario)


def test_error_in_the_begin_hook_counts_as_a_failed_attempt() -> None:
    async def scenario() -> None:
        tries: list[int] = []
        hooks = HoldHooks()

        async def load(hold: Hold) -> None:
            tries.append(hold.token)
            if len(tries) < 3:
                raise ConnectionError("no database")

        hooks.on_assigned(load)
        cluster = AgentCluster()
        node = cluster.add_node("a", hooks=hooks)
        cluster.add("r")
        await until(lambda: cluster.assignment("r").holder.condition is Condition.RETRYING)
        assert cluster.assignment("r").holder.detail == "on_assigned failed: ConnectionError: no database"
        assert node.actor.runs["r"] == 0

        await until(lambda: cluster.is_open("r", by="a"))

        assert len(tries) == 3

    run_scenario(scenario)


def test_hanging_hook_delays_the_next_holder_by_at_most_the_close_timeout() -> None:
    async def scenario() -> None:
        loop, ended = asyncio.get_running_loop(), []
        hooks = HoldHooks()

        async def flush(hold: Hold) -> None:
            try:
                await asyncio.Event().wait()
            finally:
                ended.append(loop.time())

        hooks.on_released(flush)
        cluster = AgentCluster()
        cluster.add_node("a", hooks=hooks, close_timeout_s=2.0)
        cluster.add("r")
        await until(lambda: cluster.is_open("r", by="a"))
        cluster.add_node("b")
        began = loop.time()

        cluster.drain("a")
        await until(lambda: cluster.is_open("r", by="b"))

        assert len(ended) == 1
        assert 1.9 < loop.time() - began < 2.5

    run_scenario(scenario)


def test_hook_gets_only_a_short_grace_period_after_a_close_timeout() -> None:
    async def scenario() -> None:
        loop, valid = asyncio.get_running_loop(), []
        hooks = HoldHooks()

        async def flush(hold: Hold) -> None:
            valid.append(hold.valid)
            await asyncio.Event().wait()

        async def closes_late(hold: Hold) -> None:
            hold.ready()
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(60)

        hooks.on_released(flush)
        cluster = AgentCluster()
        node = cluster.add_node("a", hooks=hooks, close_timeout_s=2.0)
        node.actor.script = closes_late
        cluster.add("r")
        await until(lambda: cluster.is_open("r", by="a"))
        cluster.add_node("b")
        began = loop.time()

        cluster.drain("a")
        await until(lambda: cluster.is_open("r", by="b"))

        assert valid == [False]
        assert loop.time() - began < 2.5

    run_scenario(scenario)


@pytest.mark.parametrize("loads", [True, False])
def test_hooks_enclose_all_connections_of_a_hold_once(loads: bool) -> None:
    """`on_released` is skipped if `on_assigned` never finished."""

    async def scenario() -> None:
        events: list[str] = []
        hooks = HoldHooks()

        async def load(hold: Hold) -> None:
            await asyncio.sleep(0.1)
            if not loads:
                raise ConnectionError("no database")
            events.append("assigned")

        async def flush(hold: Hold) -> None:
            await asyncio.sleep(0.1)
            events.append("released")

        async def connect(hold: Hold) -> None:
            events.append("opened")
            try:
                if events.count("opened") == 1:
                    raise Temporary("lost")
                await node.actor.keep(hold)
            finally:
                events.append("closed")

        hooks.on_assigned(load)
        hooks.on_released(flush)
        cluster = AgentCluster()
        node = cluster.add_node("a", hooks=hooks)
        node.actor.script = connect
        cluster.add("r")
        await until(
            lambda: cluster.assignment("r").holder.condition is (Condition.OPEN if loads else Condition.RETRYING)
        )
        cluster.add_node("b")

        cluster.drain("a")
        await until(lambda: cluster.is_open("r", by="b"))

        assert events == (["assigned", "opened", "closed", "opened", "closed", "released"] if loads else [])

    run_scenario(scenario)
