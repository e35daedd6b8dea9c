"""Reporting of tasks and threads that a handler leaves running."""

from __future__ import annotations

import asyncio
import threading

import pytest

from pydrm import Hold
from pydrm.agent.handles import leftovers
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario, until


def reports(caplog: pytest.LogCaptureFixture) -> dict[str, str]:
    records = [record for record in caplog.records if getattr(record, "event_name", "") == "resource.left_running"]
    return {record.resource: record.getMessage() for record in records}


async def read_feed() -> None:
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.1)


@pytest.mark.parametrize("stops", [False, True], ids=["removed", "node stops"])
def test_only_tasks_and_threads_that_outlive_their_handler_are_reported(stops: bool, caplog: pytest.LogCaptureFixture):
    started, finish = threading.Event(), threading.Event()
    tasks: list[asyncio.Task[None]] = []

    def listen(password: str) -> None:
        started.set()
        finish.wait(60)

    async def handler(hold: Hold) -> None:
        hold.ready()
        if hold.resource.id == "thread":
            await asyncio.to_thread(listen, "hunter2")
        tasks.append(task := asyncio.create_task(read_feed()))
        try:
            await asyncio.Event().wait()
        finally:
            if hold.resource.id == "tidy":
                task.cancel()

    async def scenario() -> None:
        cluster, actor = AgentCluster(), Actor()
        actor.script = handler
        node = cluster.add_node("a", actor)
        cluster.add("task", "thread", "tidy")
        await until(lambda: cluster.is_open("task", "thread", "tidy"))
        assert started.wait(60)
        try:
            if stops:
                await node.agent.close()
            else:
                cluster.add("still held")
                cluster.remove("task", "thread", "tidy")
                await asyncio.sleep(5)
        finally:
            finish.set()
        assert not tasks[0].done()
        # Otherwise the runner does this with a timeout, which expires at once in virtual time.
        await asyncio.get_running_loop().shutdown_default_executor()

    run_scenario(scenario)

    assert reports(caplog).keys() == {"task", "thread"}
    assert "left the task read_feed running" in reports(caplog)["task"]
    assert "the to_thread call " in reports(caplog)["thread"]
    assert ".listen running" in reports(caplog)["thread"]
    assert "hunter2" not in caplog.text


def test_many_handlers_share_a_scan(monkeypatch: pytest.MonkeyPatch):
    scans, scan = [], leftovers._scan
    monkeypatch.setattr(leftovers, "_scan", lambda: scans.append(1) or scan())
    ids = [f"r{number}" for number in range(200)]

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a")
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))
        cluster.remove(*ids)
        await asyncio.sleep(5)

    run_scenario(scenario)

    assert 1 <= len(scans) <= 2
