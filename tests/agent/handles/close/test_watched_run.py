"""The rules for an unguarded handler, in virtual time. Rule 3 is in test_leftovers, and 4 in test_guard_ports."""

import asyncio

import pytest

from pydrm.agent.handles.interface.kind import HandlerOptions, Kinds
from tests.agent.agent_cluster import AgentCluster, until
from tests.agent.handles.handlers import forever, in_virtual_time, logged_runs


async def start_near_expiry(script, **attributes):
    """Run *script*, and return its node and handle once the lease is about to expire."""
    cluster = AgentCluster()
    node = cluster.add_node("a")
    vars(node.actor).update({"script": script, **attributes})
    cluster.add("r")
    await asyncio.sleep(1)
    handle = node.agent.handle("r", cluster.claim("r").token)
    node.lease.margin_s, node.lease.close_s = 1.0, 2.0
    node.lease.close_at = asyncio.get_running_loop().time() + 1
    node.lease.deadline = node.lease.close_at + 2
    await asyncio.sleep(1.1)
    return node, handle


@pytest.mark.parametrize(
    "attributes", [{}, {"only_guarded_sockets": True, "guard_ports": [9]}], ids=["unguarded", "no socket"]
)
@in_virtual_time
async def test_handler_closes_before_the_lease_expires_and_restarts_after_a_renewal(attributes):
    node, handle = await start_near_expiry(logged_runs(log := []), **attributes)

    await asyncio.sleep(0.8)
    assert log == ["begins", "closed"]

    node.lease.deadline = node.lease.close_at = float("inf")
    await until(lambda: handle.works)
    assert log == ["begins", "closed", "begins"] and handle.errors is None


@pytest.mark.parametrize("request_name", ["release", "reconnect"])
@in_virtual_time
async def test_request_does_not_interrupt_an_early_close(request_name):
    _, handle = await start_near_expiry(logged_runs(log := []))

    if request_name == "release":
        await handle.end(2.0)
    else:
        handle.reconnect()

    await asyncio.sleep(0.8)
    assert log == ["begins", "closed"]


@in_virtual_time
async def test_late_renewal_does_not_interrupt_the_close_for_a_reconnect():
    cluster = AgentCluster()
    node = cluster.add_node("a")
    node.actor.script = logged_runs(log := [], closes_in_s=0.8)
    cluster.add("r")
    await asyncio.sleep(1)
    handle = node.agent.handle("r", cluster.claim("r").token)
    node.lease.margin_s, node.lease.close_s = 1.0, 2.0
    node.lease.close_at = asyncio.get_running_loop().time() + 1
    node.lease.deadline = node.lease.close_at + 2

    await asyncio.sleep(0.6)
    handle.reconnect()
    await asyncio.sleep(1)
    assert log == ["begins", "closed"]

    node.lease.deadline = node.lease.close_at = float("inf")
    await until(lambda: handle.works)
    assert log == ["begins", "closed", "begins"] and handle.errors is None


@in_virtual_time
async def test_close_that_hangs_is_interrupted_although_the_lease_is_renewed():
    node, _ = await start_near_expiry(logged_runs(log := [], closes_in_s=999))

    node.lease.deadline = node.lease.close_at = float("inf")

    await asyncio.sleep(5)
    assert log == ["begins", "begins"]


@in_virtual_time
async def test_tasks_of_an_interrupted_handler_keep_it_in_the_fence():
    """The watchdog exits the process if an unguarded handle is still there at the end of the margin."""
    tasks = []

    async def script(hold):
        tasks.append(asyncio.create_task(forever()))
        await logged_runs([], closes_in_s=999)(hold)

    node, handle = await start_near_expiry(script)
    node.lease.deadline = 0.0
    node.agent.force_close_expired()

    await asyncio.sleep(0.5)
    assert handle.token in node.fence.tokens()

    tasks[0].cancel()
    await asyncio.sleep(0.3)
    assert handle.token not in node.fence.tokens()


@pytest.mark.parametrize("on_unfenced", ["exit", "log"])
@pytest.mark.parametrize(
    "attributes", [{}, {"only_guarded_sockets": True, "guard_ports": [9]}], ids=["unguarded", "no socket"]
)
@in_virtual_time
async def test_handler_decides_whether_the_process_exits_if_it_outlives_the_lease(monkeypatch, attributes, on_unfenced):
    monkeypatch.setattr(Kinds, "options", lambda self, name: HandlerOptions(on_unfenced))

    node, handle = await start_near_expiry(logged_runs([], closes_in_s=999), **attributes)

    assert node.fence.needs_exit(handle.token) is (on_unfenced == "exit")
