"""The images of examples/deploy, and a manifest from there that is installed in a namespace of its own."""

import base64
import collections
import contextlib
import http.client
import re
import secrets
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import attrs

from pydrm import Client, Websocket
from pydrm.testing.witness import Witness
from tests.scenarios.deploy_files.printed import CHECKOUT, DEPLOY, header_commands
from tests.scenarios.kubernetes.control_plane import HOST
from tests.scenarios.platforms.docker import started_engine
from tests.scenarios.platforms.feeds import Feeds, eventually, with_feeds
from tests.scenarios.platforms.kubernetes import SANDBOX_IMAGE, Cluster

__all__ = ["ADMIN_PORT", "PROBES_PORT", "Example", "Pod", "get", "opened_example", "save_images"]

ADMIN_PORT, PROBES_PORT = 8001, 8002
# What each release appends to callbacks.py.
_RELEASES = {
    "orders:first": "",
    "orders:second": "VERSION = 2",
    "orders:slow": "import time; time.sleep(40)",
    "orders:broken": "import a_missing_module",
    "orders:crashes-soon": "import os, threading; threading.Timer(15, os._exit, [1]).start()",
}
_TIMEOUT_S = 600


def save_images(directory: Path) -> Path:
    """Return an archive of the image that the Dockerfile's command builds, the releases, and the sandbox image."""
    [(command, built)] = re.findall(r"(docker build .*-t (\S+) \.)", (DEPLOY / "Dockerfile").read_text())
    archive, context = directory / "images.tar", directory / "context"
    context.mkdir()
    with started_engine(directory) as engine:
        engine.run(command, cwd=CHECKOUT)
        for image, code in _RELEASES.items():
            (context / "callbacks.py").write_text(f"{(DEPLOY / 'callbacks.py').read_text()}\n{code}\n")
            (context / "Dockerfile").write_text(f"FROM {built}\nCOPY callbacks.py .\n")
            engine.run(f"docker build -t {image} .", cwd=context)
        (context / "Dockerfile").write_text(f'FROM {built}\nENTRYPOINT ["sleep", "infinity"]\n')
        engine.run(f"docker build -t {SANDBOX_IMAGE} .", cwd=context)
        engine.run(f"docker save -o {archive} {built} {SANDBOX_IMAGE} {' '.join(_RELEASES)}")
    return archive


@contextlib.contextmanager
def opened_example(cluster: Cluster, file: str) -> Iterator[Example]:
    """Yield an example that is ready for the commands in its header."""
    namespace = f"{file.removesuffix('.yaml')}-{secrets.token_hex(2)}"
    directory = cluster.directory / namespace
    (directory / "examples/deploy").mkdir(parents=True)
    with Witness(directory, host=HOST) as witness:
        example = Example(cluster, directory, file, witness)
        example.run(f"kubectl create namespace {namespace}")
        example.run(f"kubectl config set-context --current --namespace {namespace}")
        try:
            yield example
        finally:
            example.run(f"kubectl delete namespace {namespace} --wait=false")


@attrs.frozen
class Pod:
    name: str
    uid: str
    ip: str
    machine: str
    image: str
    container_id: str
    restarts: int
    is_ready: bool

    @classmethod
    def from_object(cls, pod: dict[str, Any]) -> Pod:
        [container] = pod["status"].get("containerStatuses", [{}])
        return cls(
            name=pod["metadata"]["name"],
            uid=pod["metadata"]["uid"],
            ip=pod["status"].get("podIP", ""),
            machine=pod["spec"].get("nodeName", ""),
            image=pod["spec"]["containers"][0]["image"],
            container_id=container.get("containerID", "").removeprefix("containerd://"),
            restarts=container.get("restartCount", 0),
            is_ready=container.get("ready", False) and "deletionTimestamp" not in pod["metadata"],
        )


class Example:
    """
    A copy of a manifest with the tests' feeds, and a longer lease for a busy machine.

    Attributes:
        directory: Where commands run. It has the copy, their output, and the third party's log.
        pod_count: The number of pods that the manifest asks for.
    """

    def __init__(self, cluster: Cluster, directory: Path, file: str, witness: Witness) -> None:
        self.cluster = cluster
        self.directory = directory
        self.path = directory / "examples/deploy" / file
        self.feeds = Feeds((directory / "diary.jsonl").read_text, self.describe)
        self._log = directory / "commands.log"
        self._log.touch()
        self._url = witness.url
        self._added: set[str] = set()
        self._api = f"/api/v1/namespaces/{directory.name}"
        kubeconfig = shutil.copy(cluster.environment["KUBECONFIG"], directory)
        self._environment = cluster.environment | {"KUBECONFIG": kubeconfig}
        text = with_feeds((DEPLOY / file).read_text(), f"{HOST}:{witness.port}")
        self.path.write_text(text.replace("    [pydrm]\n", "    [pydrm]\n    lease_ttl = 10\n"))
        self.pod_count = sum(map(int, re.findall(r"^  replicas: (\d+)", text, re.MULTILINE)))

    # --- actions -----------------------------------------------------------------------------------------------------

    def printed(self, containing: str) -> str:
        """Return the header's last block of commands that has the text *containing*."""
        blocks = [block for block in header_commands(self.path) if containing in block]
        assert blocks, f"the header of {self.path.name} has no `{containing}`"
        return blocks[-1]

    def set_image(self, image: str) -> None:
        """Edit the manifest."""
        self.path.write_text(re.sub(r"(?m)^( +image: ).*", rf"\g<1>{image}", self.path.read_text()))

    def run(self, script: str) -> str:
        """Run a script, whose commands must all succeed, and return its output and errors."""
        start = self._log.stat().st_size
        with self.running(script) as process, contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_TIMEOUT_S)
        output = self._log.read_bytes()[start:].decode()
        assert process.returncode == 0, f"{script}\n{output}\n{self.describe()}"
        return output

    @contextlib.contextmanager
    def running(self, script: str) -> Iterator[subprocess.Popen[bytes]]:
        """Start a script, and kill it afterwards."""
        with self._log.open("ab") as output:
            # The namespace for process ids makes the shell's children exit with it, and with the test process.
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--kill-child", "sh", "-ec", script],
                cwd=self.directory,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def add_resource(self) -> None:
        """Add a feed that only the cluster's state has. `wait_until_healthy` then shows that the state has survived."""
        id = f"added{len(self._added)}"
        self.client().add(Websocket(id, url=self._url))
        self._added.add(id)
        self.wait(lambda: id in self.feeds.holders())

    def kill(self, *pods: Pod) -> None:
        """Kill containers as the OOM killer does, and wait until they have restarted."""
        for pod in pods:
            self.cluster.machines[pod.machine].ctr("tasks", "kill", "--signal=KILL", pod.container_id)
        before = {pod.uid: pod.restarts for pod in pods}
        self.wait(lambda: all(pod.restarts > before.get(pod.uid, -1) for pod in self.pods()))

    # --- observations ------------------------------------------------------------------------------------------------

    def pods(self) -> list[Pod]:
        return [Pod.from_object(one) for one in self._read("pods?labelSelector=app%3Dorders")["items"]]

    def secret(self) -> dict[str, str]:
        return {key: base64.b64decode(text).decode() for key, text in self._read("secrets/orders")["data"].items()}

    def client(self) -> Client:
        token_file = self.directory / "admin.token"
        token_file.write_text(self.secret()["admin.token"])
        return Client(f"{self.pods()[0].ip}:{ADMIN_PORT}", token_file=token_file, timeout=60)

    def web_address(self) -> str:
        """Return the cluster IP and port of the web app's Service."""
        services = [one["spec"] for one in self._read("services")["items"]]
        [address] = [f"{one['clusterIP']}:80" for one in services if one["ports"][0]["port"] == 80]
        return address

    @contextlib.contextmanager
    def counted_responses(self) -> Iterator[collections.Counter[int | str]]:
        """Request /holders through the Service meanwhile. Count the responses by status, and the errors by message."""
        address, counts, done = self.web_address(), collections.Counter[int | str](), threading.Event()

        def request() -> None:
            while not done.wait(0.05):
                status, text = get(address, "/holders")
                counts[status or text] += 1

        self.wait(lambda: get(address, "/holders")[0] == 200)
        with ThreadPoolExecutor() as pool:
            requesting = pool.submit(request)
            try:
                yield counts
            finally:
                done.set()
        requesting.result()

    def wait(self, condition: Callable[[], object]) -> None:
        eventually(condition, self.describe)

    def wait_until_healthy(self) -> None:
        """Wait until all pods are ready, any voter may fail, and only these pods hold all feeds."""

        def is_healthy() -> bool:
            pods = self.pods()
            if len(pods) != self.pod_count or not all(pod.is_ready for pod in pods):
                return False
            metrics = (get(f"{pod.ip}:{PROBES_PORT}", "/metrics")[1] for pod in pods)
            return all("pydrm_tolerated_voter_failures 1.0" in text for text in metrics)

        self.wait(is_healthy)
        names = tuple(pod.name for pod in self.pods())
        self.feeds.wait_until_held(not_by=lambda node: not node.startswith(names))
        self.wait(lambda: self._added <= self.feeds.holders().keys())

    def describe(self) -> str:
        script = "kubectl get pods -o wide; kubectl events --types Warning; kubectl logs -l app=orders --prefix"
        return subprocess.run(["sh", "-c", script], env=self._environment, capture_output=True, text=True).stdout

    def _read(self, path: str) -> Any:
        found = self.cluster.api("GET", f"{self._api}/{path}")
        assert found is not None, path
        return found


def get(address: str, path: str, **headers: str) -> tuple[int, str]:
    """Return the status and the body of an HTTP response, or 0 and the error."""
    try:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
