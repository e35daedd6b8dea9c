"""Plain `def` handlers in real processes: the blocking client of websockets, and threads that never return."""

import subprocess
import sys
from pathlib import Path

import pytest

from pydrm import Client
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.witness import Witness
from tests.scenarios.acceptance.scenario import Scenario, with_app
from tests.support.waiting import PATIENCE_S, wait_until

KINDS = ("ticks", "unguarded", "deaf")

HANGS = """
import asyncio, sys, threading
from pydrm import Resource, ResourceManager

guarded, on_unfenced, stops = sys.argv[1] == "guarded", sys.argv[2], sys.argv[3] == "stop"
drm = ResourceManager(
    cluster="orders", node="a", close_timeout=0.1, drain_timeout=1, lease_ttl=4, on_unfenced=on_unfenced
)
started = threading.Event()

@drm.handler("hangs", guarded=guarded)
def hangs(hold):
    started.set()
    threading.Event().wait()

async def main():
    await drm.start()
    await drm.add(Resource("feed", kind="hangs"))
    await asyncio.to_thread(started.wait)
    if stops:
        await drm.stop()

asyncio.run(main())
print("the app goes on")
"""


def test_blocking_client_is_held_once_through_a_move_lost_quorum_kill_and_freeze(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Witness(tmp_path) as witness:
        monkeypatch.setenv("SDK_PORT", str(witness.port))
        with ProcessCluster(
            "abc",
            resources=[{"id": kind, "kind": kind, "url": witness.url} for kind in KINDS],
            lease_ttl_s=6.0,
            directory=tmp_path,
            program=with_app("tests.scenarios.acceptance.blocking_app:set_up"),
            with_links=True,
            even_after_s=3600,
            settings={"close_timeout": 1.0},
        ) as cluster:
            scenario = Scenario(cluster, witness, list(KINDS))

            def wait_held_by(nodes: str) -> None:
                wait_until(
                    lambda: sorted(stay.resource for node in nodes for stay in scenario.held_by(node)) == sorted(KINDS),
                    cluster.log_tails,
                )
                scenario.verify()

            def move_to(node: str) -> None:
                for kind in KINDS:
                    Client(cluster[node].admin, timeout=PATIENCE_S).move(kind, node)
                wait_held_by(node)

            cluster.start()
            cluster.wait_ready(timeout_s=PATIENCE_S)
            wait_held_by("abc")
            move_to("b")
            move_to("a")
            wait_until(lambda: {row["state"] for row in scenario.resources_at("b")} == {"open"})
            Client(cluster["b"].admin, timeout=PATIENCE_S).send("ticks", "hello")

            cluster.links.isolate("a")
            wait_held_by("bc")
            assert cluster.running() == ["a", "b", "c"], cluster.log_tails()

            cluster.links.heal()
            cluster.wait_ready(timeout_s=PATIENCE_S)
            move_to("b")
            cluster["b"].kill()
            wait_held_by("ac")

            cluster.start("b")
            cluster.wait_ready(timeout_s=PATIENCE_S)
            move_to("c")
            frozen_s = cluster["c"].freeze()
            wait_until(lambda: len(scenario.diary.opened(frozen_s)) == len(KINDS), cluster.log_tails)
            cluster["c"].thaw()
            wait_until(lambda: not scenario.held_by("c"), cluster.log_tails)
            assert [stay for stay in scenario.diary.opened(frozen_s) if stay.node == "c"] == []
            assert scenario.diary.tokens_out_of_order() == []


def test_thread_that_never_returns_is_fenced_and_lets_the_process_exit() -> None:
    exit_codes = {
        "guarded exit stop": 0,
        "guarded exit return": 0,
        "unguarded token stop": 0,
        "unguarded exit stop": 70,
        "unguarded exit return": 70,
    }
    processes = {
        case: subprocess.Popen([sys.executable, "-c", HANGS, *case.split()], stdout=subprocess.PIPE, text=True)
        for case in exit_codes
    }
    try:
        outputs = {case: process.communicate(timeout=PATIENCE_S)[0] for case, process in processes.items()}
    finally:
        for process in processes.values():
            process.kill()

    assert {case: process.returncode for case, process in processes.items()} == exit_codes
    assert outputs == {case: "" if code else "the app goes on\n" for case, code in exit_codes.items()}
