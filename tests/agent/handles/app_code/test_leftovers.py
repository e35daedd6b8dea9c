"""Reporting of tasks and threads that a handler leaves running."""

import asyncio
import re
import subprocess
import sys
import threading

import pytest

from pydrm import Hold, Resource, ResourceManager
from pydrm.agent.handles.app_code import leftovers
from pydrm.cli.main import main
from pydrm.testing.ports import Ports
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario, until
from tests.support import waiting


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


def test_leftovers_are_shown_until_they_end(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch):
    """Each task is replaced by one that it starts, as when an SDK reconnects."""
    scans, scan = [], leftovers._scan
    monkeypatch.setattr(leftovers, "_scan", lambda: scans.append(1) or scan())
    ids, tasks = [f"r{number}" for number in range(40)], []
    reconnect = asyncio.Event()

    async def connect() -> None:
        await reconnect.wait()
        tasks.append(asyncio.create_task(read_feed()))

    async def handler(hold: Hold) -> None:
        hold.ready()
        tasks.append(asyncio.create_task(connect()))
        await asyncio.Event().wait()

    async def scenario() -> None:
        cluster, actor = AgentCluster(), Actor()
        actor.script = handler
        left = cluster.add_node("a", actor).agent.leftovers
        for id in [*ids, "r0"]:
            cluster.add(id)
            await until(lambda id=id: cluster.is_open(id))
            cluster.remove(id)
            await asyncio.sleep(3)
        assert left.resources == 40
        assert ": r0 (the task test_" in left.problem
        assert ".connect) and 35 more. Close the client in a finally block" in left.problem

        scans.clear()
        await asyncio.sleep(100)
        assert (left.resources, len(scans)) == (40, 0)

        reconnect.set()
        await asyncio.sleep(100)
        assert (left.resources, len(scans)) == (40, 1)
        assert "r0 (the task read_feed)" in left.problem

        for task in tasks:
            task.cancel()
        await asyncio.sleep(100)
        assert (left.resources, left.problem, len(scans)) == (0, "", 2)
        assert left._recheck_timer is None

    run_scenario(scenario)

    assert caplog.text.count("has exited but left") == 41


def test_leftover_is_a_problem_and_a_gauge_but_the_node_stays_healthy(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(leftovers, "GRACE_S", 0.01)
    monkeypatch.setattr(leftovers, "_RECHECK_S", 0.01)
    ports = Ports()
    admin = f"127.0.0.1:{ports.reserve()}"
    drm = ResourceManager.load(cluster="test", node="a", admin=admin, lease_ttl=60, stall_timeout=60)
    started, finish = threading.Event(), threading.Event()

    def listen() -> None:
        started.set()
        finish.wait()

    @drm.handler("sdk")
    async def sdk(hold: Hold) -> None:
        await asyncio.to_thread(listen)

    async def observe() -> tuple[object, ...]:
        probes = [(await drm.probes().answer(path)).status for path in ("/livez", "/readyz")]
        return drm.status()["health"], probes, await asyncio.to_thread(main, ["status", "--admin", f"http://{admin}"])

    async def gauge() -> list[str]:
        return re.findall(r"^pydrm_left_running_resources (.*)", (await drm.probes().answer("/metrics")).body, re.M)

    async def scenario() -> None:
        async with drm:
            before = await observe()
            assert before[1:] == ([200, 200], 0)
            try:
                await drm.add(Resource("bot", kind="sdk"))
                await waiting.until(started.is_set)
                await drm.remove("bot")
                await waiting.until(lambda: "bot (the to_thread call " in drm.status()["problem"])

                assert await gauge() == ["1.0"]
                assert await observe() == before
            finally:
                finish.set()
            await waiting.until(lambda: "bot" not in drm.status()["problem"])
            assert await gauge() == ["0.0"]

    with ports:
        asyncio.run(scenario())


# Runs in a process of its own, because these libraries patch the standard library permanently.
INSTRUMENTED = """
import asyncio, logging, threading
from concurrent.futures import ThreadPoolExecutor
from pydrm import Resource, ResourceManager

{patch}

class Events(logging.Handler):
    def emit(self, record):
        print(record.event_name, record.getMessage())

logging.getLogger("pydrm").addHandler(Events(logging.WARNING))
drm, started, finish = ResourceManager(cluster="test", node="a", lease_ttl=30), threading.Event(), threading.Event()

def listen():
    started.set()
    finish.wait()

@drm.handler("sdk")
async def sdk(hold):
    await asyncio.to_thread(listen)

async def main():
    async with drm:
        await drm.add(Resource("r", kind="sdk"))
        await asyncio.to_thread(started.wait)
    finish.set()

asyncio.run(main())
"""
SENTRY = """
import sentry_sdk

class Nowhere(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        pass

sentry_sdk.init("http://key@127.0.0.1/1", transport=Nowhere, auto_enabling_integrations=False)
"""
OPENTELEMETRY = """
from opentelemetry.instrumentation.threading import ThreadingInstrumentor

ThreadingInstrumentor().instrument()
"""
AS_ARGUMENT = """
submit = ThreadPoolExecutor.submit
ThreadPoolExecutor.submit = lambda pool, job, *arguments: submit(pool, lambda job: job(*arguments), job)
"""
OPAQUE = """
submit, jobs = ThreadPoolExecutor.submit, {}

def hiding(pool, job, *arguments):
    jobs[key := object()] = job
    return submit(pool, lambda: jobs.pop(key)(*arguments))

ThreadPoolExecutor.submit = hiding
"""


def warnings_with(patch: str) -> str:
    if OPENTELEMETRY in patch:
        pytest.importorskip("opentelemetry.instrumentation.threading")
    command = [sys.executable, "-c", INSTRUMENTED.format(patch=patch)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "patch",
    [SENTRY, OPENTELEMETRY, SENTRY + OPENTELEMETRY, AS_ARGUMENT],
    ids=["sentry", "opentelemetry", "both", "job as argument"],
)
def test_to_thread_call_is_found_through_instrumentation(patch: str):
    warnings = warnings_with(patch)

    assert "left the to_thread call listen running" in warnings
    assert "node.threads_hidden" not in warnings


@pytest.mark.slow
def test_patch_that_hides_to_thread_calls_is_reported():
    assert warnings_with(OPAQUE).count("node.threads_hidden") == 1
