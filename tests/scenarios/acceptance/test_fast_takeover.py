"""
`fast_takeover` with whole nodes. tests/engine/runtime/test_exit_notices.py has the ways to die and the networks.

Where a notice is expected, the lease is so long that only the notice can explain the takeover, and the log confirms it.
"""

import contextlib
import os
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from pydrm.client.client import Client
from pydrm.core.state.records.resource import Resource
from pydrm.engine.runtime.exit_notices import UNSIGNED, KernelNotices
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.processes.node import PROGRAM, NodeProcess
from pydrm.testing.witness import Witness
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, LONG_TTL_S, Scenario, with_app
from tests.scenarios.acceptance.secured_cluster import SecuredCluster
from tests.support.certificates import Certificates
from tests.support.namespaces import Namespace
from tests.support.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.skipif(bool(KernelNotices().unsupported), reason="this kernel does not sign TCP segments")

# Not forked from a template, which would be in another network namespace.
IN_NAMESPACE = ("env", *PROGRAM)

RESTARTED_ON_UVLOOP = """
import logging, sys, uvloop, pydrm

logging.basicConfig(level=logging.INFO)

async def main():
    drm = pydrm.ResourceManager.load(sys.argv[-1])
    async with drm:
        pass
    print("restarting", flush=True)
    await drm.run()

uvloop.run(main())
"""


@contextlib.contextmanager
def running(
    directory: Path, *, resources: int = 12, ttl_s: float = LONG_TTL_S, setting: object = True, **options: Any
) -> Iterator[Scenario]:
    make = SecuredCluster if "certificates" in options else ProcessCluster
    with Witness(directory) as witness:
        listed = witness.resources(resources)
        settings = {"fast_takeover": setting, "stall_timeout": PATIENCE_S}
        with make(
            "abc", resources=listed, lease_ttl_s=ttl_s, directory=directory, settings=settings, **options
        ) as cluster:
            scenario = Scenario(cluster, witness, [str(one["id"]) for one in listed])
            try:
                cluster.start()
                cluster.wait_ready(timeout_s=PATIENCE_S)
                yield scenario
            except BaseException as error:
                error.add_note(cluster.log_tails())
                raise


def wait_for(scenario: Scenario, state: str, names: Sequence[str] = "abc") -> None:
    """Wait until each of *names* shows *state* for all of them."""

    def seen() -> list[str | None]:
        statuses = [scenario.cluster[name].status() or {"nodes": []} for name in names]
        return [row.get("fast_takeover") for status in statuses for row in status["nodes"] if row["node"] in names]

    wait_until(lambda: seen() == [state] * len(names) ** 2, lambda: str(seen()))


def logged(scenario: Scenario, text: str) -> int:
    return sum(scenario.cluster[name].log().count(text) for name in scenario.cluster.names)


def kill_and_check(scenario: Scenario, name: str, names: Sequence[str] = "abc") -> None:
    wait_for(scenario, "active", names)
    scenario.settle(names, 0.0)
    before = logged(scenario, f"{name}'s process exited")

    scenario.settle([other for other in names if other != name], scenario.cluster[name].kill())

    wait_until(lambda: logged(scenario, f"{name}'s process exited") > before)
    # A node that stops may leave the cluster while its last release or report is still in flight.
    assert logged(scenario, "expired") == logged(scenario, " was rejected: expired")
    scenario.verify()


def test_the_resources_of_a_killed_worker_follower_or_leader_do_not_wait_for_its_lease(tmp_path: Path, rounds: range):
    with running(tmp_path, resources=60) as scenario:
        cluster = scenario.cluster
        cluster.add_worker("w").start()
        wait_for(scenario, "active", "abcw")
        listing = cluster["a"].cli("nodes").stdout.splitlines()
        assert "FAST" in listing[0]
        assert all("active" in line for line in listing[1:])
        kill_and_check(scenario, "w", "abcw")
        time.sleep(1.0)  # a second exit right after a takeover waits for the lease

        for number in rounds:
            name = cluster.leader() if number % 2 else scenario.others(cluster.leader())[0]
            kill_and_check(scenario, name)
            cluster.start(name)
        wait_until(lambda: logged(scenario, "whose process exited"))


def test_fast_takeover_works_with_tls_and_uvloop_after_an_in_process_restart(tmp_path: Path):
    pytest.importorskip("uvloop")
    certificates = Certificates(tmp_path)
    for name in "abc":
        certificates.make(name)
    with running(tmp_path, certificates=tmp_path, program=(*CODE_AFTER_IMPORTS, RESTARTED_ON_UVLOOP)) as scenario:
        wait_until(lambda: logged(scenario, "restarting") == 3)

        kill_and_check(scenario, "c")


def test_a_stopped_process_keeps_its_lease(tmp_path: Path):
    with running(tmp_path) as scenario:
        wait_for(scenario, "active")
        scenario.settle("abc", 0.0)

        frozen_s = scenario.cluster["c"].freeze()
        # By then its links have been closed, too.
        wait_until(lambda: logged(scenario, "nothing received") >= 2)

        assert scenario.diary.opened(frozen_s) == []
        scenario.settle("ab", scenario.cluster["c"].kill())
        wait_until(lambda: logged(scenario, "c's process exited"))


# --- custom kinds ----------------------------------------------------------------------------------------------------


def test_a_node_with_a_custom_kind_sends_no_notice_and_says_why(tmp_path: Path):
    with running(
        tmp_path, ttl_s=LEASE_TTL_S, program=with_app("tests.scenarios.acceptance.takeover_app:set_up")
    ) as scenario:
        wait_for(scenario, "it has the custom kind 'ticker', and fast_takeover is not \"always\"")

        scenario.settle("ab", scenario.cluster["c"].kill())

        assert logged(scenario, "process exited") == 0


@pytest.mark.parametrize(
    "number",
    [pytest.param(signal.SIGUSR1, marks=pytest.mark.plants_bug), signal.SIGUSR2],
    ids=["closes all descriptors", "forks and dies"],
)
def test_a_holder_that_can_still_act_is_not_replaced(tmp_path: Path, number: int):
    path = tmp_path / "actions"
    path.touch()

    def actions() -> list[tuple[float, int]]:
        return sorted((float(line.split()[0]), int(line.split()[1])) for line in path.read_text().split("\n")[:-1])

    program = with_app("tests.scenarios.acceptance.takeover_app:set_up")
    with running(tmp_path, resources=0, ttl_s=4.0, setting="always", program=program) as scenario:
        client = Client(scenario.cluster["a"].admin, timeout=PATIENCE_S)
        client.add(Resource("t", kind="ticker", path=str(path)))
        wait_for(scenario, "active")
        wait_until(actions)
        [row] = client.resources()

        os.kill(scenario.cluster[row["holder"]].pid, number)

        wait_until(lambda: sum(token > row["token"] for _, token in actions()) > 20)
        tokens = [token for _, token in actions()]
        assert tokens == sorted(tokens)


# --- the third party's connections -----------------------------------------------------------------------------------


@pytest.mark.parametrize("on_uvloop", [False, True])
def test_a_crash_resets_a_third_partys_connection_and_a_normal_close_does_not(tmp_path: Path, on_uvloop: bool):
    code = "import sys, asyncio, uvloop, pydrm; {}.run(pydrm.ResourceManager.load(sys.argv[-1]).run())"
    program = (*CODE_AFTER_IMPORTS, code.format("uvloop" if on_uvloop else "asyncio"))

    def end_of_connection(node: NodeProcess, end: int) -> bytes:
        node.start()
        with server.accept()[0] as connection:
            connection.settimeout(PATIENCE_S)
            assert connection.recv(4096).startswith(b"GET ")
            os.kill(node.pid, end)
            node.wait(timeout_s=PATIENCE_S)
            return connection.recv(4096)

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(PATIENCE_S)
        resources = [{"id": "r", "kind": "websocket", "url": f"ws://127.0.0.1:{server.getsockname()[1]}"}]
        settings = {"fast_takeover": True, "stall_timeout": PATIENCE_S}
        with ProcessCluster(
            "a", resources=resources, lease_ttl_s=LONG_TTL_S, settings=settings, program=program
        ) as cluster:
            assert end_of_connection(cluster["a"], signal.SIGTERM) == b""
            with pytest.raises(ConnectionResetError):
                end_of_connection(cluster["a"], signal.SIGKILL)


# --- in a network namespace ------------------------------------------------------------------------------------------


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    with Namespace() as namespace, namespace.entered():
        yield namespace


def test_behind_nat_takeover_waits_for_the_lease_and_the_status_says_why(tmp_path: Path, namespace: Namespace):
    namespace.filter("postrouting", "ip saddr 127.0.0.1 snat ip to 127.0.0.9", kind="nat")
    with running(tmp_path, ttl_s=LEASE_TTL_S, program=IN_NAMESPACE) as scenario:
        wait_for(scenario, UNSIGNED)

        scenario.settle("ab", scenario.cluster["c"].kill())

        assert logged(scenario, "process exited") == 0


def test_a_notice_that_arrives_after_the_restart_moves_nothing(tmp_path: Path, namespace: Namespace):
    with running(tmp_path, program=IN_NAMESPACE) as scenario:
        wait_for(scenario, "active")
        scenario.settle("abc", 0.0)
        namespace.filter("input", "tcp option 19 exists tcp flags & fin == fin drop")
        scenario.cluster["c"].kill()
        scenario.settle("abc", scenario.cluster.start("c"))
        wait_for(scenario, "active")
        since_s = scenario.diary.stays()[-1].from_s + 1e-6

        namespace.run("nft delete table inet test")

        # Until nothing is left to retransmit: FIN_WAIT1 is state 04.
        wait_until(lambda: not any(line.split()[3] == "04" for line in tcp_sockets()))
        assert scenario.witness.watch(0.5).opened(since_s) == []
        assert logged(scenario, "process exited") == 0


def tcp_sockets() -> list[str]:
    return Path("/proc/thread-self/net/tcp").read_text().splitlines()[1:]
