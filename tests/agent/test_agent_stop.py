"""How long the agent waits for handlers that close, and what a stopping node releases and reports. Virtual time."""

import asyncio
import contextlib
from functools import partial

import pytest
from msgspec.structs import replace

from pydrm.agent.agent import LOSS_REPORT_S, Agent
from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.interface.kind import HandlerOptions, Kinds
from pydrm.agent.pacing.staggering import Staggering
from pydrm.core.commands.handles import Release
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.protocol_history import Since
from tests.agent.agent_cluster import Actor, AgentCluster, AgentNode, LoopClock, until
from tests.agent.scripted import in_virtual_time, working

now = LoopClock().now


async def holding(script=working, *, protocol=PROTOCOL, **options) -> tuple[AgentCluster, AgentNode]:
    """Return a cluster and its only node, which has "r" open. `close_timeout` is 2 s, and `drain_timeout` 4 s."""
    cluster = AgentCluster()
    node = cluster.add_node("a", drain_timeout_s=4.0, **options)
    cluster.state.set_settings(replace(cluster.state.settings, protocol=protocol))
    node.actor.script = script
    cluster.add("r")
    await until(lambda: cluster.is_open("r"))
    return cluster, node


def closing_in(seconds: float, closed: list[str]):
    """Return a script that adds its resource to *closed*, unless its close is interrupted."""

    async def script(hold):
        try:
            await working(hold)
        finally:
            await asyncio.sleep(seconds)
            closed.append(hold.resource.id)

    return script


def stuck_until(leave: asyncio.Event):
    """Return a script that ignores cancellation for up to a minute, so that even a test that fails ends."""

    async def script(hold):
        hold.ready()
        ends_at = now() + 60
        while not leave.is_set() and now() < ends_at:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(1)

    return script


async def losing_three_messages(hold):
    try:
        await working(hold)
    finally:
        context_of(hold).inbox.messages_lost(3)


def reported_losses(cluster: AgentCluster) -> list[int]:
    return [handle.lost for one in cluster.commands if isinstance(one, Release) for handle in one.handles]


@pytest.fixture
def own_close_timeout(monkeypatch):
    """Handlers are registered with a `close_timeout` of 10 s."""
    monkeypatch.setattr(Kinds, "options", lambda self, name: HandlerOptions(close_timeout_s=10.0))


# --- releases --------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_release_all_releases_a_resource_whose_next_holder_is_not_ready():
    """It would otherwise wait for the end of the lease if the process is killed."""
    cluster = AgentCluster()
    node = cluster.add_node("a")
    cluster.add("r", overlap=True)
    await until(lambda: cluster.is_open("r"))
    token = cluster.claim("r").token
    cluster.add_node("b", Actor(opens_in_s=60))
    cluster.drain("a")
    await node.agent.close()
    await asyncio.sleep(1)
    assert cluster.released() == []

    node.agent.release_all()
    await asyncio.sleep(1)

    assert cluster.released() == [token]


@pytest.mark.parametrize(("protocol", "reported"), [(Since.LOSS_HISTORY, [3]), (Since.LOSS_HISTORY - 1, [])])
@in_virtual_time
async def test_close_reports_lost_messages_before_it_returns_if_the_protocol_can(protocol, reported, caplog):
    cluster, node = await holding(losing_three_messages, protocol=protocol)
    losses = iter([True])
    cluster.reject = lambda command: isinstance(command, Release) and next(losses, False)
    began_at = now()

    await node.agent.close()

    assert reported_losses(cluster) == reported
    assert now() - began_at < LOSS_REPORT_S
    assert "this stop has lost 3 undelivered messages" in caplog.text
    await asyncio.sleep(1)
    assert reported_losses(cluster) == reported


@in_virtual_time
async def test_close_ends_even_if_lost_messages_cannot_be_reported():
    _, node = await holding(losing_three_messages)
    node.reachable = False

    assert await asyncio.wait_for(node.agent.close(), 2 * LOSS_REPORT_S) == 0


@in_virtual_time
async def test_running_node_reopens_a_resource_that_has_lost_messages_with_the_lease(caplog):
    """Only a stopping node releases a resource in order to report that."""
    cluster, node = await holding(losing_three_messages)
    node.lose_lease()
    await asyncio.sleep(0.5)

    node.actor.script = working
    node.regain_lease()
    await asyncio.sleep(0.5)

    assert (node.actor.runs["r"], cluster.released()) == (2, [])
    await node.agent.close()
    assert "this stop has lost" not in caplog.text


# --- how long a close may take ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_last", [False, True])
@in_virtual_time
async def test_on_released_may_exceed_close_timeout_only_on_the_last_node(is_last):
    """On any other node, the next holder is waiting for it."""
    hooks, finished = HoldHooks(), []

    async def save(hold):
        await asyncio.sleep(3)
        finished.append(hold.resource.id)

    hooks.on_released(save)
    _, node = await holding(hooks=hooks)

    await node.agent.close(is_last=is_last)

    assert finished == (["r"] if is_last else [])


@in_virtual_time
async def test_handler_gets_its_close_timeout_after_a_hook_that_took_most_of_the_stop():
    closed = []

    async def script(hold):
        hold.ready()
        with context_of(hold).closing.finishing("the hook"):
            await asyncio.sleep(3.8)
        await closing_in(1, closed)(hold)

    _, node = await holding(script)

    assert await node.agent.close() == 0
    assert closed == ["r"]


@pytest.mark.parametrize(("has_lease", "took_s"), [(True, 4.0), (False, 2.5)])
@in_virtual_time
async def test_close_waits_until_drain_timeout_for_a_stuck_handler_only_under_a_lease(has_lease, took_s):
    leave = asyncio.Event()
    _, node = await holding(stuck_until(leave))
    if not has_lease:
        node.lose_lease()
    began_at = now()

    left = await node.agent.close()
    leave.set()

    assert (left, now() - began_at) == (1, pytest.approx(took_s, abs=0.1))


@pytest.mark.parametrize(("has_lease", "proposals"), [(True, 1), (False, 0)])
@in_virtual_time
async def test_close_saves_pending_checkpoints_only_under_a_lease(has_lease, proposals):
    """A node without a lease usually has no quorum, so the attempt would only delay its stop."""

    async def script(hold):
        hold.note_checkpoint("position", patience=30)
        await working(hold)

    _, node = await holding(script)
    if not has_lease:
        node.lose_lease()
    before = node.asked

    await node.agent.close()

    assert node.asked - before == proposals


@pytest.mark.usefixtures("own_close_timeout")
@in_virtual_time
async def test_handler_with_a_long_close_timeout_gets_it_without_delaying_other_closes():
    closed = []
    cluster, node = await holding(closing_in(8, closed), close_concurrency=1)
    node.actor.script = closing_in(0, closed)
    cluster.add("quick")
    await until(lambda: cluster.is_open("quick"))

    cluster.remove("r")
    await asyncio.sleep(0.1)
    cluster.remove("quick")
    await asyncio.sleep(9)

    assert closed == ["quick", "r"]


@pytest.mark.usefixtures("own_close_timeout")
@in_virtual_time
async def test_stop_limits_a_long_close_timeout_to_drain_timeout():
    """The process would otherwise be killed before it has released the resource."""
    _, node = await holding(closing_in(8, []))

    await node.agent.close()
    await asyncio.sleep(0.5)

    assert node.agent.handle_count == 0


@in_virtual_time
async def test_stuck_handler_does_not_block_other_closes():
    leave = asyncio.Event()
    cluster, node = await holding(stuck_until(leave), close_concurrency=1)
    node.actor.script = working
    cluster.add("quick")
    await until(lambda: cluster.is_open("quick"))

    cluster.remove("r")
    await asyncio.sleep(0.1)
    cluster.remove("quick")
    await asyncio.sleep(3)
    leave.set()

    assert list(cluster.state.records) == ["r"]


# --- the rest of a stop ----------------------------------------------------------------------------------------------


@in_virtual_time
async def test_resources_with_apart_wait_for_their_turn_only_until_the_deadline_of_the_stop(monkeypatch):
    staggering = Staggering(60.0, on_turn=lambda resource: None)
    monkeypatch.setattr("tests.agent.agent_cluster.Agent", partial(Agent, staggering=staggering))
    _, node = await holding()

    node.agent.hand_over_by(now() + 3)

    assert staggering.deadline == now() + 3


@in_virtual_time
async def test_work_is_spawned_only_while_the_agent_runs():
    """A task that starts during the close would be cancelled in the middle of its work."""
    agent, done = AgentCluster().add_node("a").agent, []

    async def work(name):
        done.append(name)

    agent.spawn(work("before"), "test")
    await asyncio.sleep(0.1)
    agent.spawn(work("running"), "test")
    await agent.close()
    agent.spawn(work("closed"), "test")
    await asyncio.sleep(0.1)

    assert done == ["running"]


@in_virtual_time
async def test_last_node_does_not_reopen_the_resource_that_it_keeps():
    cluster = AgentCluster()
    node = cluster.add_node("a")
    cluster.add("r")
    await until(lambda: cluster.is_open("r"))

    not_closed = await node.agent.close()

    assert node.actor.runs["r"] == 1 and not not_closed
