"""
Faults of the example Deployment under the real Kubernetes controllers, judged by the third party's connection log.

tests/scenarios/platforms runs the printed commands in real pods. These faults need a third machine or a firewall
between pods, or would take too long there.

The tests share one installation, and each leaves it healthy. The lab changes its resources and `lease_ttl`.
"""

import compileall
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

from pydrm import Client, Websocket
from pydrm.testing.witness import Witness
from tests.scenarios.deploy_files.services import DEPLOY, kubernetes_documents
from tests.scenarios.kubernetes.control_plane import HOST
from tests.scenarios.kubernetes.kubelet import Pod
from tests.scenarios.kubernetes.lab import Lab, started_lab

long_form = pytest.mark.skipif(os.environ.get("PYDRM_KUBERNETES") != "long", reason="tox -e kubernetes-long")

TIMEOUT_S = 400
ADMIN_PORT, PROBES_PORT = 8001, 8002
CONFIGURED = frozenset(f"r{number}" for number in range(12))


class Orders:
    """
    The installed app.

    Attributes:
        expected: The resources that must be held: the configured ones, and those that only the cluster's state has.
    """

    def __init__(self, lab: Lab, witness: Witness) -> None:
        self.lab = lab
        self.witness = witness
        self.expected = set(CONFIGURED)
        self._token_file = lab.directory / "admin.token"

    def install(self) -> None:
        """Do what the manifest's header says."""
        for arguments in (["init", "--cluster", "orders"], ["replicas"]):
            command = [sys.executable, "-m", "pydrm", "certs", *arguments]
            subprocess.run(command, cwd=self.lab.directory, check=True, capture_output=True)
        self._token_file.write_text(secrets.token_hex(32))
        files = ("admin.token", "certs/replicas.pem", "certs/replicas.key", "certs/ca.pem")
        self.lab.kubectl(f"create secret generic orders --from-file={','.join(files)}")
        documents = kubernetes_documents("kubernetes-replicas.yaml")
        [data] = [one["data"] for one in documents if one["kind"] == "ConfigMap"]
        settings, header, resource = data["pydrm.toml"].partition("[[pydrm.resources]]")
        resource = header + resource.replace("wss://example.com/btc", self.witness.url)
        settings += "lease_ttl = 10\n"  # for a busy machine
        data["pydrm.toml"] = settings + "".join(resource.replace('"btc"', f'"{id}"') for id in sorted(CONFIGURED))
        self.lab.kubectl("apply -f -", stdin=yaml.safe_dump_all(documents))
        self.wait_rolled_out()

    def pods(self) -> list[Pod]:
        """Return the pods that a machine is still responsible for."""
        kubelets = self.lab.kubelets.values()
        return [pod for kubelet in kubelets for pod in list(kubelet.pods.values()) if pod.thread.is_alive()]

    def client(self, pod: Pod | None = None) -> Client:
        return Client(f"{(pod or self.pods()[0]).ip}:{ADMIN_PORT}", token_file=self._token_file, timeout=60)

    def add_resource(self) -> None:
        id = f"added{len(self.expected)}"
        self.client().add(Websocket(id, url=self.witness.url))
        self.expected.add(id)
        self.wait_held()

    def wait(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, "\n".join(
                f"{pod.name}: {pod.get(PROBES_PORT, '/readyz')}\n{pod.log.read_text()[-1500:]}" for pod in self.pods()
            )
            time.sleep(0.5)

    def wait_rolled_out(self) -> None:
        self.lab.kubectl(f"rollout status deploy/orders --timeout={TIMEOUT_S}s")

    def wait_held(self) -> None:
        self.wait(lambda: self.witness.diary().held().keys() == self.expected)

    def wait_healthy(self) -> None:
        def is_healthy() -> bool:
            pods = self.pods()
            if len(pods) != 3 or not all(pod.is_running and pod.is_ready and pod.deleted_at is None for pod in pods):
                return False
            return all("pydrm_tolerated_voter_failures 1.0" in pod.get(PROBES_PORT, "/metrics")[1] for pod in pods)

        self.wait(is_healthy)
        self.wait_held()

    def kill(self, *pods: Pod) -> None:
        """Kill containers as the OOM killer does, and wait until they have restarted."""
        starts = [pod.starts for pod in pods]
        for pod in pods:
            pod.send_signal(signal.SIGKILL)
        self.wait(lambda: all(pod.starts > before for pod, before in zip(pods, starts, strict=True)))

    def foundings(self) -> list[str]:
        return [entry["happened"] for entry in self.client().history() if not entry["id"]]


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Orders]:
    directory = tmp_path_factory.mktemp("lab")
    broken = Path(shutil.copytree(DEPLOY, directory / "broken"))
    (broken / "callbacks.py").write_text("import a_missing_module\n")
    images = {"orders:1": DEPLOY, "orders:broken": broken}
    # Containers cannot write bytecode, and would compile every module at each start.
    compileall.compile_dir(DEPLOY.parents[1] / "pydrm", quiet=1)
    subprocess.run([sys.executable, "-c", "import aiohttp.web, fastapi, prometheus_client, uvicorn.main"], check=True)
    with started_lab(directory, images) as lab, Witness(directory, host=HOST) as witness:
        orders = Orders(lab, witness)
        orders.install()
        yield orders


@pytest.fixture
def orders(installed: Orders, request: pytest.FixtureRequest) -> Iterator[Orders]:
    """The healthy app, with a resource that only its state has. Afterwards it must heal, with one holder throughout."""
    installed.wait_healthy()
    installed.add_resource()
    began = time.monotonic()
    yield installed
    installed.wait_healthy()
    diary = installed.witness.diary()
    assert [str(overlap) for overlap in diary.overlaps()] == []
    assert diary.tokens_out_of_order() == []
    gap_s = max((gap.seconds for gap in diary.gaps(CONFIGURED, began)), default=0)
    with (installed.lab.directory / "gaps.txt").open("a") as report:
        report.write(f"{request.node.name}: the longest gap was {gap_s:.1f} s\n")


def test_worker_with_the_same_label_does_not_stop_the_healing(orders: Orders) -> None:
    replicas, before = orders.pods(), orders.foundings()
    environment = [{"configMapRef": {"name": "orders"}}]
    container = {"name": "worker", "image": "orders:1", "command": ["sleep", "1000"], "envFrom": environment}
    metadata = {"name": "worker", "labels": {"app": "orders"}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container]}}
    orders.lab.kubectl("apply -f -", stdin=json.dumps(pod))
    try:
        orders.lab.kubectl(f"wait pod/worker --for=condition=Ready --timeout={TIMEOUT_S}s")

        orders.kill(*replicas)

        orders.wait(lambda: all(pod.is_ready for pod in replicas))
        orders.wait_held()
        assert any("selects pod worker, which doesn't look like a replica" in pod.log.read_text() for pod in replicas)
    finally:
        orders.lab.kubectl("delete pod worker --now")
    assert orders.foundings() == before


def test_rollout_that_changes_the_selector_waits_for_the_old_pods(orders: Orders) -> None:
    """A firewall stands in for a NetworkPolicy with the new label."""
    old, before = orders.pods(), orders.foundings()
    ips = "{ " + ", ".join(pod.ip for pod in old) + " }"
    container = {"name": "web", "env": [{"name": "PYDRM_POD_SELECTOR", "value": "app=orders,component=web"}]}
    template = {"metadata": {"labels": {"component": "web"}}, "spec": {"containers": [container]}}
    orders.lab.network.filter(
        "forward", f"ip saddr {ips} ip daddr != {ips} drop; ip saddr != {ips} ip daddr {ips} drop"
    )
    try:
        orders.lab.kubectl("""patch service orders-nodes --patch '{"spec": {"selector": {"component": "web"}}}'""")
        orders.lab.kubectl(f"patch deploy/orders --patch '{json.dumps({'spec': {'template': template}})}'")
        orders.wait(lambda: len(orders.pods()) == 4)
        [new] = {*orders.pods()} - {*old}
        names = ", ".join(sorted(pod.name for pod in old))
        orders.wait(lambda: f"waiting for pod {names} (no response)" in new.get(PROBES_PORT, "/readyz")[1])
    finally:
        orders.lab.repair()

    orders.wait(lambda: new.is_ready)
    assert orders.expected <= {row["id"] for row in orders.client(new).resources()}
    assert orders.foundings() == before
    orders.lab.kubectl("""patch service orders-nodes --patch '{"spec": {"selector": {"component": null}}}'""")
    orders.lab.kubectl("rollout undo deploy/orders")


def test_all_pods_deleted(orders: Orders) -> None:
    before = orders.foundings()

    orders.lab.kubectl("delete pod -l app=orders")
    orders.wait_healthy()

    assert orders.foundings() == before


@long_form
def test_scale_to_zero_and_back(orders: Orders) -> None:
    orders.lab.kubectl("scale deploy/orders --replicas=0")
    orders.wait(lambda: not orders.pods())
    orders.expected = set(CONFIGURED)

    orders.lab.kubectl("scale deploy/orders --replicas=3")
    orders.wait_healthy()

    orders.wait(lambda: orders.foundings() == ["formed"])


@long_form
def test_partition_of_two_voters_for_two_minutes(orders: Orders) -> None:
    alone, *others = orders.pods()
    before = orders.foundings()

    orders.lab.cut_off(*(pod.kubelet.name for pod in others))
    try:
        diary = orders.witness.watch(120)
        problem = orders.client(alone).status()["problem"]
    finally:
        orders.lab.repair()

    assert diary.held().keys() == orders.expected
    assert all(pod.name in problem for pod in others), problem
    orders.wait_healthy()
    assert orders.foundings() == before


@long_form
@pytest.mark.parametrize("count", [1, 2])
def test_loss_of_machines(orders: Orders, count: int) -> None:
    """The Node of a lost machine is deleted, as a cloud provider's controller does it."""
    loads = Counter({node.rpartition("-")[0]: load for node, load in orders.witness.diary().loads().items()})
    busiest = sorted(orders.pods(), key=lambda pod: loads[pod.name], reverse=True)
    lost = [pod.kubelet.name for pod in busiest[:count]]
    before = orders.foundings()

    orders.lab.power_off(*lost)
    orders.wait(lambda: orders.witness.diary().held().keys() != orders.expected)
    if count == 1:
        orders.wait_held()
    orders.lab.kubectl(f"delete node {' '.join(lost)}")
    orders.wait_healthy()

    orders.wait(lambda: orders.foundings() == before + ["recovered"] * (count - 1))
    # Spread the pods again, for the next test.
    orders.lab.repair()
    orders.wait(lambda: len(orders.lab.kubectl("get nodes --no-headers").splitlines()) == 3)
    orders.lab.kubectl("rollout restart deploy/orders")
    orders.wait_rolled_out()


@long_form
def test_force_deleted_pods_are_given_time_to_exit(orders: Orders) -> None:
    """The new pods cannot reach the old ones, as when a network plugin drops the policies of a deleted pod."""
    old = "{ " + ", ".join(pod.ip for pod in orders.pods()) + " }"
    orders.lab.network.filter(
        "forward", f"ip saddr {old} ip daddr != {old} drop; ip saddr != {old} ip daddr {old} drop"
    )
    orders.expected = set(CONFIGURED)

    try:
        orders.lab.kubectl("delete pod -l app=orders --force --grace-period=0")
        orders.wait_healthy()
    finally:
        orders.lab.repair()

    orders.wait(lambda: orders.foundings() == ["formed"])


@long_form
def test_command_from_the_status_ends_the_wait_for_crashing_pods(orders: Orders) -> None:
    """A bad release has replaced all pods, so a rollback waits for them."""
    orders.lab.kubectl("scale deploy/orders --replicas=0")
    orders.wait(lambda: not orders.pods())
    orders.expected = set(CONFIGURED)
    orders.lab.kubectl("set image deploy/orders web=orders:broken")
    orders.lab.kubectl("scale deploy/orders --replicas=3")
    orders.wait(lambda: sum(pod.starts >= 3 and not pod.is_running for pod in orders.pods()) == 3)

    orders.lab.kubectl("rollout undo deploy/orders")
    orders.wait(lambda: any(pod.image == "orders:1" for pod in orders.pods()))
    [good] = [pod for pod in orders.pods() if pod.image == "orders:1"]
    orders.wait(lambda: "run `pydrm init --replicas 1`" in good.get(PROBES_PORT, "/readyz")[1])
    orders.client(good).replicas.init(1)

    orders.wait_rolled_out()


@long_form
def test_another_image_revives_crashing_pods_with_their_state(orders: Orders) -> None:
    (survivor, *broken), before = orders.pods(), orders.foundings()
    pods, client = " ".join(f"pod/{pod.name}" for pod in broken), orders.client(survivor)
    orders.lab.kubectl(f"set image {pods} web=orders:broken")
    orders.wait(lambda: "`kubectl set image pod/NAME CONTAINER=IMAGE`" in (client.status()["problem"] or ""))

    orders.lab.kubectl(f"set image {pods} web=orders:1")
    orders.wait_healthy()

    assert orders.foundings() == before


@long_form
def test_missing_permission_is_reported_until_it_is_granted(orders: Orders) -> None:
    pod, error = orders.pods()[0], r"HTTP 403: pods is forbidden.*`list` on `pods`"
    orders.lab.kubectl("""patch role orders --patch '{"rules": []}'""")

    orders.kill(pod)

    orders.wait(lambda: re.search(error, pod.log.read_text()))
    orders.kill(*orders.pods())
    orders.wait(lambda: re.search(error, pod.get(PROBES_PORT, "/readyz")[1]))

    rules = [one["rules"] for one in kubernetes_documents("kubernetes-replicas.yaml") if one["kind"] == "Role"]
    orders.lab.kubectl(f"patch role orders --patch '{json.dumps({'rules': rules[0]})}'")


def test_api_server_outage_closes_nothing(orders: Orders) -> None:
    """It comes last, because the controllers are slow for a while afterwards."""
    began = time.monotonic()

    orders.lab.stop_api_server()
    try:
        assert orders.witness.watch(15).ended(began) == []
        # Even a restarted container returns without the API.
        orders.kill(orders.pods()[0])
        orders.wait_healthy()
    finally:
        orders.lab.start_api_server()
