"""Common app problems: a blocked loop, unread log output and a process pool. Nothing is held twice."""

import contextlib
import os
import re
import signal
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pydrm.client.client import Client
from pydrm.core.state.records.resource import Resource
from pydrm.testing.ports import Ports
from tests.scenarios.acceptance.editor import Editor
from tests.scenarios.acceptance.quotes import Quotes
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, Scenario, make_scenario, with_app
from tests.support.servers import redis_server
from tests.support.waiting import PATIENCE_S, wait_until

PROGRAM = with_app("tests.scenarios.acceptance.ordinary_app:set_up")
SETTINGS = {"stall_timeout": 5}


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_blocked_event_loop_costs_the_lease_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, loop: str
):
    """
    A blocking call or a debugger can cause this. The connections are fenced in time, so the process need not exit.
    """
    file = tmp_path / "blocked"
    file.touch()
    monkeypatch.setenv("ORDINARY_LOOP", loop)
    monkeypatch.setenv("ORDINARY_BLOCKED", str(file))
    with make_scenario(tmp_path, resources=30, program=PROGRAM, settings=SETTINGS) as scenario:
        scenario.start_all()
        blocked = scenario.cluster["b"]

        os.kill(blocked.pid, signal.SIGUSR1)
        scenario.settle("ac", time.monotonic())

        file.unlink()
        scenario.settle("abc", time.monotonic())
        assert blocked.running
        scenario.verify()


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_busy_event_loop_keeps_the_lease(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, loop: str):
    """The app gets more messages than it can process, and its many system calls starve other threads."""
    monkeypatch.setenv("ORDINARY_LOOP", loop)
    monkeypatch.setenv("ORDINARY_TURN", "0.002")
    with make_scenario(tmp_path, resources=30, program=PROGRAM, settings=SETTINGS) as scenario:
        scenario.start_all()
        began_s = time.monotonic()
        busy = scenario.cluster.leader()
        client = Client(scenario.cluster[scenario.others(busy)[0]].admin, timeout=PATIENCE_S)
        # No node has this label. The engine has some work for each of them, and so loses the lock in between.
        unheld = {"kind": "websocket", "url": scenario.witness.url, "requires": {"region": "none"}}

        os.kill(scenario.cluster[busy].pid, signal.SIGUSR1)
        for number in range(20):
            client.add([Resource(f"u{number}-{each}", **unheld) for each in range(50)])
            scenario.witness.watch(LEASE_TTL_S / 10)

        assert scenario.diary.gaps(scenario.ids, began_s) == []
        scenario.verify()


def test_a_debugger_that_stops_all_threads_costs_the_lease_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """VS Code and PyCharm do this at a breakpoint. The node's threads keep running, so it releases in time."""
    pytest.importorskip("debugpy", reason="debugpy is not installed (pip install debugpy)")
    with Ports() as ports, make_scenario(tmp_path, resources=30, program=PROGRAM, settings=SETTINGS) as scenario:
        port = ports.reserve()
        monkeypatch.setenv("ORDINARY_DEBUGGER", str(port))
        scenario.start_all()
        debugged = scenario.cluster["b"]

        with Editor(port) as editor:
            os.kill(debugged.pid, signal.SIGUSR1)
            stopped = editor.wait_for("stopped")
            scenario.settle("ac", time.monotonic())

            assert stopped["allThreadsStopped"]
            editor.go_on(stopped["threadId"])
            scenario.settle("abc", time.monotonic())

        assert debugged.running
        scenario.verify()


@pytest.mark.parametrize(
    ("thread", "loop"), [("app", "asyncio"), ("app", "uvloop"), ("engine", "asyncio"), ("engine", "uvloop")]
)
@pytest.mark.linux
def test_stalled_node_has_released_before_others_take_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, thread: str, loop: str
):
    """The first two rows of the table in docs/limits.md: with these handlers the process keeps running."""
    blocked = tmp_path / "blocked"
    blocked.touch()
    monkeypatch.setenv("ORDINARY_THREAD", thread)
    monkeypatch.setenv("ORDINARY_LOOP", loop)
    monkeypatch.setenv("ORDINARY_BLOCKED", str(blocked))
    with one_of_each_kind(tmp_path, {"kind": "source.free"}) as (scenario, ports):
        node = scenario.cluster["b"]
        had = open_on(scenario, "b")
        assert connected(node.pid) & ports == ports

        os.kill(node.pid, signal.SIGUSR1)
        wait_until(lambda: had <= open_on(scenario, "a") | open_on(scenario, "c"))

        assert connected(node.pid) & ports == set()
        blocked.unlink()
        wait_until(lambda: len(open_on(scenario, "b")) == len(had))
        assert node.running


def test_unguarded_app_handler_makes_the_process_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The third row of the table in docs/limits.md."""
    monkeypatch.setenv("ORDINARY_BLOCKED", str(tmp_path))
    with one_of_each_kind(tmp_path, {"kind": "free"}) as (scenario, _):
        os.kill(scenario.cluster["b"].pid, signal.SIGUSR1)

        assert scenario.cluster["b"].wait(timeout_s=PATIENCE_S) == 70


@contextlib.contextmanager
def one_of_each_kind(directory: Path, *others: dict[str, object]) -> Iterator[tuple[Scenario, set[int]]]:
    """Three nodes that hold one resource of each kind, and of *others*; and the ports of the third parties."""
    with (
        Quotes() as quotes,
        redis_server(directory) as redis,
        socket.create_server(("127.0.0.1", 0)) as listener,  # the kernel lets clients in, also if nobody accepts them
        make_scenario(directory, resources=0, program=PROGRAM, settings=SETTINGS) as scenario,
    ):
        port = listener.getsockname()[1]
        quotes.quote = "[]"
        (directory / "list.json").write_text("[]")
        http, redis_url = f"http{quotes.url}", f"redis://127.0.0.1:{redis.port}"
        webhook = {"topics": "orders.*", "secret": "whsec_c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0", "allow": ["127.0.0.0/8"]}
        definitions: list[dict[str, object]] = [
            {"kind": "websocket", "url": f"ws{quotes.url}", "on_message": "inbox"},
            {"kind": "http_poll", "url": http, "interval": 0.2, "on_change": "inbox"},
            {"kind": "redis_pubsub", "url": redis_url, "channels": "news", "on_message": "inbox"},
            {"kind": "redis_stream", "url": redis_url, "streams": "log", "on_message": "inbox"},
            {"kind": "webhook", "url": http, **webhook},
            {"kind": "source.http", "url": f"http://127.0.0.1:{quotes.port}/list?node=any&token=0", "poll": 1},
            {"kind": "source.file", "path": str(directory / "list.json")},
            {"kind": "guarded", "port": port},
            *others,
        ]
        scenario.cluster.start()
        scenario.cluster.wait_ready()
        # As many of each as there are nodes.
        resources = [Resource(f"r{n}-{node}", **fields) for n, fields in enumerate(definitions) for node in "abc"]
        Client(scenario.cluster["a"].admin, timeout=PATIENCE_S).add(resources)
        wait_until(lambda: len(open_on(scenario, "b")) == len(definitions), lambda: str(scenario.resources_at("a")))
        yield scenario, {quotes.port, redis.port, port}


def open_on(scenario: Scenario, node: str) -> set[str]:
    return {row["id"] for row in scenario.resources_at("a") if row["holder"] == node and row["state"] == "open"}


def connected(pid: int) -> set[int]:
    """Return the ports to which process *pid* has connections, by Linux's own tables (proc(5))."""
    sockets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            sockets.add(os.readlink(descriptor))
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    established = [row for row in rows if row[3] == "01" and f"socket:[{row[9]}]" in sockets]
    return {int(row[2].partition(":")[2], 16) for row in established}


def test_blocked_log_output_is_harmless(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """A terminal that was stopped with Ctrl-S, or a pipe whose reader hangs."""
    monkeypatch.setenv("ORDINARY_LOG", "unread")
    with make_scenario(tmp_path, resources=30, program=PROGRAM, settings=SETTINGS) as scenario:
        scenario.start_all()

        for _ in range(3):
            victim = scenario.cluster.leader()
            killed_s = scenario.cluster[victim].kill()
            scenario.settle(scenario.others(victim), killed_s)
            scenario.settle("abc", scenario.cluster.start(victim))

        scenario.verify()
        stopped = scenario.cluster["b"]
        stopped.terminate()
        assert stopped.wait(timeout_s=PATIENCE_S) == 0


def test_forked_child_that_outlives_its_node_retains_no_node_resources(tmp_path: Path):
    """It keeps no connections, ports or data directory lock, so the node can restart beside it."""
    with make_scenario(tmp_path, resources=30, program=PROGRAM, settings=SETTINGS) as scenario:
        scenario.start_all()
        node = scenario.cluster["b"]
        os.kill(node.pid, signal.SIGUSR2)
        child = forked(node)
        try:
            killed_s = node.kill()
            scenario.settle("ac", killed_s)
            os.kill(child, 0)  # it lives on

            scenario.settle("abc", node.start())

            scenario.verify()
        finally:
            os.kill(child, signal.SIGKILL)


def forked(node: object) -> int:
    """Return the id of the child that *node* has forked."""
    deadline_s = time.monotonic() + PATIENCE_S
    while (found := re.search(r"forked (\d+)", node.log())) is None:
        assert time.monotonic() < deadline_s, node.log_tail()
        time.sleep(0.05)
    return int(found[1])
