"""
Identical replicas as real processes with one shared certificate, behind a name server with a 30 s cache.

Each replica has a loopback address of its own. When all cached addresses are gone, a new replica has to wait for the
cache; only the long form of these tests really does.
"""

import contextlib
import os
import signal
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from pydrm import Client, Websocket
from pydrm.testing.ports import Ports
from pydrm.testing.processes.node import NodeProcess, run_cli
from pydrm.testing.witness import Witness
from tests.scenarios.acceptance import name_server
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.scenarios.acceptance.scenario import LONG_TTL_S, ROOT
from tests.scenarios.acceptance.web_server import PRELOADED, Server
from tests.support.waiting import PATIENCE_S, poll_interval

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs more loopback addresses than 127.0.0.1")

IS_LONG = os.environ.get("PYDRM_ACCEPTANCE") == "long"
RESOURCES = 300 if IS_LONG else 30
LEASE_TTL_S = 5.0


class Deployment:
    """Starts and stops pods as a platform would. *running* has those that DNS should list."""

    def __init__(
        self, directory: Path, witness: Witness, stack: contextlib.ExitStack, *, on_disk: bool = False
    ) -> None:
        self._on_disk = on_disk
        self.running: list[NodeProcess] = []
        self.witness = witness
        self._directory = directory
        self._lease_ttl_s = LEASE_TTL_S
        self._pods: dict[NodeProcess, str] = {}
        self._ports = stack.enter_context(Ports())
        self._port = self._ports.reserve()
        self.dns = stack.enter_context(name_server.NameServer(lambda: [self._pods[pod] for pod in self.running]))
        self._definitions = witness.resources(RESOURCES)
        self.ids = [str(definition["id"]) for definition in self._definitions]
        for command in (("init", "--cluster", "orders"), ("replicas",)):
            assert run_cli("certs", *command, "--dir", str(directory)).exit_code == 0
        stack.callback(self._kill_all)

    def start(self, count: int) -> list[NodeProcess]:
        pods = [self._new_pod() for _ in range(count)]
        self.running += pods
        for pod in pods:
            pod.start()
        return pods

    def form(self, count: int) -> None:
        pods = self.start(count)
        self.until(lambda: all(f"replicas found: {count}" in readiness(pod) for pod in pods))
        # On a busy machine, a replica may respond too late.
        self.until(lambda: pods[0].cli("init", "--replicas", str(count)).exit_code == 0)
        self.settle()

    def lengthen_lease(self) -> None:
        """A busy machine must not cost a lease. This comes after `form`, because `init` waits for one lease."""
        self._lease_ttl_s = LONG_TTL_S
        Client(self.running[0].admin, timeout=PATIENCE_S).settings.set(lease_ttl=LONG_TTL_S)

    def start_ready(self, count: int) -> list[NodeProcess]:
        if not IS_LONG and {*self.dns.cached()}.isdisjoint(self._pods[pod] for pod in self.running):
            self.dns.expire()
        pods = self.start(count)
        self.until(lambda: all(readiness(pod) == "ok" for pod in pods))
        return pods

    def stop(self, pods: Sequence[NodeProcess]) -> None:
        for pod in pods:
            pod.terminate()
        assert [pod.wait(timeout_s=PATIENCE_S) for pod in pods] == [0] * len(pods)
        self.running = [pod for pod in self.running if pod not in pods]

    def kill(self, pod: NodeProcess) -> None:
        pod.kill()
        self.running.remove(pod)

    def settle(self) -> None:
        """Wait until the running pods hold every resource."""

        def is_settled() -> bool:
            held, names = self.witness.diary().held(), {pod.name for pod in self.running}
            return all(id in held and held[id][0].node.partition("-")[0] in names for id in self.ids)

        self.until(is_settled)

    def voters(self) -> list[NodeProcess]:
        names = {name.partition("-")[0] for name in self.running[-1].status()["voters"]}
        return [pod for pod in self._pods if pod.name in names]

    def until(self, is_true: Callable[[], object]) -> None:
        deadline_s = time.monotonic() + name_server.CACHE_S + PATIENCE_S
        while not is_true():
            assert time.monotonic() < deadline_s, "\n".join(pod.log_tail(15) for pod in self._pods)
            time.sleep(poll_interval(0.1))

    def verify(self) -> None:
        diary = self.witness.diary()
        assert ([str(overlap) for overlap in diary.overlaps()], diary.tokens_out_of_order()) == ([], [])

    def verify_planned(self, since_s: float) -> None:
        """Check that no lease was lost or had to expire, and that three running pods vote."""
        self.settle()
        self.until(lambda: len(self.voters()) == 3 and {*self.voters()} <= {*self.running})
        self.verify()
        logs = "".join(pod.log() for pod in self._pods)
        bad = ("lease lost", "the lease of", "not handed over", "has not moved", "ERROR")
        assert [line for line in logs.splitlines() if any(text in line for text in bad)] == []
        gaps = sorted(gap.seconds for gap in self.witness.diary().gaps(self.ids, since_s))
        print(f"{len(gaps)} gaps: median {gaps[len(gaps) // 2]:.3f} s, longest {gaps[-1]:.3f} s")  # noqa: T201 (for -s)

    def _new_pod(self) -> NodeProcess:
        number = len(self._pods) + 1
        ip = f"127.0.36.{number}"
        settings = {
            "cluster": "orders",
            "discover": f"{name_server.NAME}:{self._port}",
            "tls_cert": str(self._directory / "replicas.pem"),
            "tls_key": str(self._directory / "replicas.key"),
            "tls_ca": str(self._directory / "ca.pem"),
            "lease_ttl": self._lease_ttl_s,
            "stall_timeout": PATIENCE_S,
            "even_after": 0.0,
            "resources": self._definitions,
            # A container would have its own host name, address and ports.
            "node": f"p{number}",
            "bind": f"{ip}:{self._port}",
            "admin": f"127.0.0.1:{self._ports.reserve()}",
        }
        if self._on_disk:
            settings["data_dir"] = str(self._directory / f"data-p{number}")
        lines = (
            f"import sys; sys.path.insert(0, {str(ROOT)!r})",
            f"from tests.scenarios.acceptance.name_server import use; use({self.dns.server_address[1]})",
            "from pydrm.cli.main import main; sys.exit(main())",
        )
        pod = NodeProcess(settings, self._directory, program=(*CODE_AFTER_IMPORTS, "; ".join(lines)))
        self._pods[pod] = ip
        return pod

    def _kill_all(self) -> None:
        for pod in self._pods:
            if pod.running:
                pod.kill()


def readiness(pod: NodeProcess) -> str:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{pod.admin}/readyz", timeout=5) as ok:
            return ok.read().decode().strip()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()
    except OSError:
        return ""


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        deployment = Deployment(tmp_path, stack.enter_context(Witness(tmp_path)), stack)
        deployment.form(3)
        yield deployment


def test_rolling_updates_cost_no_lease(deployment: Deployment) -> None:
    """First with surge 1, then with surge 100 %."""
    deployment.lengthen_lease()
    since_s = time.monotonic()
    for old in list(deployment.running):
        deployment.start_ready(1)
        deployment.stop([old])
    deployment.verify_planned(since_s)

    since_s, old_pods = time.monotonic(), list(deployment.running)
    deployment.start_ready(3)
    deployment.stop(old_pods)
    deployment.verify_planned(since_s)


def test_scaling_from_3_to_10_to_3_costs_no_lease(deployment: Deployment) -> None:
    deployment.lengthen_lease()
    since_s = time.monotonic()

    deployment.start_ready(7)
    deployment.stop(deployment.running[:7])

    deployment.verify_planned(since_s)


def test_green_replicas_wait_until_they_find_the_blue_ones(deployment: Deployment) -> None:
    deployment.lengthen_lease()
    since_s, blue = time.monotonic(), list(deployment.running)
    green = deployment.start(3)
    # The name is switched: from now on, it lists only the green replicas.
    deployment.running = green
    if not IS_LONG:
        deployment.dns.expire()

    deployment.until(lambda: all(readiness(pod) == "ok" for pod in green))
    # While a cache still lists the blue replicas, `init` repeats the call that formed their cluster, and succeeds.
    deployment.dns.expire()
    assert "already formed" in green[0].cli("init", "--replicas", "3").stderr
    deployment.stop(blue)

    deployment.verify_planned(since_s)


def test_a_killed_voter_is_replaced(deployment: Deployment) -> None:
    victim = deployment.running[0]

    deployment.kill(victim)
    deployment.start_ready(1)
    deployment.settle()
    if not IS_LONG:
        # A stopping voter makes the leader remove the silent one without waiting for its lease.
        deployment.start_ready(1)
        deployment.stop(deployment.running[:1])

    deployment.until(lambda: deployment.voters() == deployment.running)
    deployment.until(lambda: not IS_LONG or len(deployment.running[0].status()["nodes"]) == 3)
    deployment.verify()


def test_a_lost_quorum_is_recovered_through_a_new_replica(deployment: Deployment) -> None:
    *dead, survivor = deployment.running
    assert survivor.cli("recover", "--force-new-cluster").exit_code == 5
    for pod in dead:
        deployment.kill(pod)
    deployment.until(lambda: "pydrm recover" in survivor.status()["problem"])
    new, _ = deployment.start(2)
    deployment.until(lambda: "pydrm recover" in readiness(new))

    warning = new.cli("recover")
    assert (warning.exit_code, [f"{pod.name}-" in warning.stderr for pod in dead]) == (2, [True, True])
    assert new.cli("recover", "--force-new-cluster", "--json").json()["voters"] == [survivor.status()["node"]]

    deployment.settle()
    deployment.until(lambda: deployment.voters() == deployment.running)
    deployment.verify()


def test_crashes_lose_nothing_with_a_data_directory(tmp_path: Path) -> None:
    """First all three are killed, and then one after another every 5 s, whether or not the others are back."""
    with contextlib.ExitStack() as stack:
        deployment = Deployment(tmp_path, stack.enter_context(Witness(tmp_path)), stack, on_disk=True)
        deployment.form(3)
        pods, client = deployment.running, Client(deployment.running[0].admin, timeout=PATIENCE_S)
        # A paused resource that was added at run time: no start adds it again, and no holder changes its checkpoint.
        client.add(Websocket("kept", url="ws://127.0.0.1:9/"))
        client.pause("kept")
        client.set_checkpoint("kept", "41")
        voters = client.status()["voters"]

        for victims in [pods, *([pods[turn % 3]] for turn in range(12 if IS_LONG else 3))]:
            for pod in victims:
                pod.kill()
            for pod in victims:
                pod.start()
            if victims is pods:
                deployment.until(lambda: all(readiness(pod) == "ok" for pod in pods))
            else:
                time.sleep(5)

        deployment.until(lambda: all(readiness(pod) == "ok" for pod in pods) and deployment.voters() == pods)
        deployment.settle()
        assert (client.status()["voters"], client.get_checkpoint("kept")) == (voters, "41")
        deployment.verify()


def test_another_web_worker_continues_on_the_data_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with contextlib.ExitStack() as stack:
        ports = stack.enter_context(Ports())
        admin = f"127.0.0.1:{ports.reserve()}"
        monkeypatch.setenv("PYDRM_DISCOVER", f"127.0.0.1:{ports.reserve()}")
        monkeypatch.setenv("PYDRM_ADMIN", admin)
        server = stack.enter_context(contextlib.closing(Server(tmp_path, PRELOADED, with_data_dir=True)))
        worker = server.workers()[0]
        server._wait(lambda: run_cli("init", "--replicas", "1", "--admin", f"http://{admin}").exit_code == 0 or None)
        server._wait(lambda: server.ask(worker, "status")["lease"]["valid"] or None)
        server.ask(worker, "add", {"id": "r0", "kind": "noted", "closed": str(tmp_path / "closed")})
        first = server.node()
        voters = server.ask(first, "status")["voters"]

        os.kill(first, signal.SIGKILL)
        server._wait(lambda: first not in server.workers() or None)

        assert server.ask(server.node(), "status")["voters"] == voters
