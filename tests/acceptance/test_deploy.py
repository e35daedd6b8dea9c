"""The command lines in examples/deploy, run as plain processes and judged by the third party."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import tomllib
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import attrs
import pytest

from pydrm.testing.ports import Ports
from pydrm.testing.witness import Witness
from tests.deploy.services import DEPLOY, READERS, Service
from tests.example_logs.checked import without_warnings
from tests.waiting import PATIENCE_S

URL = "wss://example.com/btc"
TOKEN = "a-token-for-this-test-only"


@attrs.frozen
class Running:
    process: subprocess.Popen[bytes]
    admin: str
    web: str
    probes: str
    environment: Mapping[str, str]


@pytest.mark.parametrize("platform", READERS)
def test_every_process_joins_and_the_holder_hands_over(tmp_path: Path, platform: str) -> None:
    services = list(READERS[platform]())
    with Witness(tmp_path) as witness, started(services, tmp_path, witness.url) as running:
        try:
            if "discover" in services[0].config:
                init(list(running.values()))
            for service in services:
                wait_joined(running[service.name])
                if "probes_bind" in service.config:
                    check_access(running[service.name])
                if "web:app" in service.command:
                    wait_for_holder(f"{running[service.name].web}/holders")
            assert witness.wait_until(lambda diary: "btc" in diary.held(), timeout_s=PATIENCE_S)
            [first] = witness.diary().held()["btc"]

            holder = running[first.node if first.node in running else first.node.rpartition("-")[0]].process
            holder.terminate()

            # uvicorn ends itself by the signal that has stopped it.
            assert holder.wait(PATIENCE_S) in (0, -signal.SIGTERM)
            assert witness.wait_until(lambda diary: "btc" in diary.held(), timeout_s=PATIENCE_S)
            [second] = witness.diary().held()["btc"]
            assert second.node != first.node
            assert [str(overlap) for overlap in witness.diary().overlaps()] == []
        except BaseException as error:
            error.add_note("\n".join(f"{path}:\n{path.read_text()[-2000:]}" for path in tmp_path.glob("*/log")))
            raise


def init(replicas: Sequence[Running]) -> None:
    """Run the command from the Compose file's header in the first replica's environment, until all replicas respond."""
    [arguments] = re.findall(r" pydrm (init .*)", (DEPLOY / "compose-replicas.yaml").read_text())
    command = [sys.executable, "-m", "pydrm", *arguments.split()]
    deadline_s = time.monotonic() + PATIENCE_S
    while (run := subprocess.run(command, env=replicas[0].environment, capture_output=True, check=False)).returncode:
        assert time.monotonic() < deadline_s, run.stderr
        time.sleep(1.0)


def check_access(node: Running) -> None:
    """Check that the metrics are public, and that the admin API needs the token and accepts a service name."""
    with urllib.request.urlopen(f"{node.probes}/metrics", timeout=PATIENCE_S) as response:
        assert b"pydrm_has_lease" in response.read()
    with pytest.raises(urllib.error.HTTPError, match="401") as rejected:
        urllib.request.urlopen(f"{node.admin}/v1/status", timeout=PATIENCE_S)
    rejected.value.close()
    assert answer_of(f"{node.admin}/v1/status", Host="orders-0.orders:8001")["cluster"] == "orders"


def answer_of(url: str, **headers: str) -> dict[str, Any]:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}", **headers})
    with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
        found: dict[str, Any] = json.load(response)
        return found


def wait_for_holder(url: str) -> None:
    """Wait until the app at *url* shows who holds btc, which another node may have just added."""
    deadline_s = time.monotonic() + PATIENCE_S
    while (found := answer_of(url)).keys() != {"btc"}:
        assert time.monotonic() < deadline_s, found
        time.sleep(0.05)


def wait_joined(node: Running) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        with contextlib.suppress(OSError):
            # Not "problem": a disk that was slow once is one for a minute.
            if answer_of(f"{node.admin}/v1/status")["lease"]["valid"]:
                return
        assert node.process.poll() is None, "it has ended"
        assert time.monotonic() < deadline_s, "it has not joined"
        time.sleep(0.1)


@contextlib.contextmanager
def started(services: Sequence[Service], directory: Path, url: str) -> Iterator[Mapping[str, Running]]:
    """Run each service with the files of a machine of its own, and addresses on loopback."""
    with Ports() as ports, contextlib.ExitStack() as ends:
        variables = ends.enter_context(without_warnings("deploy"))
        [voters] = {tuple(tomllib.loads(service.config)["pydrm"].get("peers", ())) for service in services}
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in voters or [service.name for service in services]}
        running = {}
        for service in services:
            machine = directory / service.name
            admin, web, probes = (f"127.0.0.1:{ports.reserve()}" for _ in range(3))
            environment = os.environ | variables | dict(service.environment)
            environment["PYDRM_CONFIG"] = written(machine, service, url)
            environment |= {
                "PYDRM_BIND": peers.get(service.name) or f"127.0.0.1:{ports.reserve()}",
                "PYDRM_ADMIN": admin,
                "PYDRM_PROBES_BIND": probes,
            }
            if voters:
                environment["PYDRM_PEERS"] = ",".join(f"{name}={address}" for name, address in peers.items())
            else:
                # The default name is the container's host name.
                environment |= {"PYDRM_DISCOVER": ",".join(peers.values()), "PYDRM_NODE": service.name}
            if "PYDRM_DATA_DIR" in service.environment:
                environment["PYDRM_DATA_DIR"] = str(machine / "data")
            # There is no Kubernetes API here; tests/kubernetes has one.
            environment.pop("PYDRM_POD_SELECTOR", None)
            if "PYDRM_ADMIN_TOKEN_FILE" in service.environment:
                (machine / "admin.token").write_text(TOKEN)
                environment["PYDRM_ADMIN_TOKEN_FILE"] = str(machine / "admin.token")
            command = service.local_command(web_port=web.partition(":")[2])
            with (machine / "log").open("wb") as log:
                process = subprocess.Popen(command, cwd=DEPLOY, env=environment, stdout=log, stderr=log)
            ends.callback(process.wait)
            ends.callback(process.kill)
            running[service.name] = Running(
                process, f"http://{admin}", f"http://{web}", f"http://{probes}", environment
            )
        yield running


def written(machine: Path, service: Service, url: str) -> str:
    """Write the files that *service* reads below *machine*; return the path of its configuration."""
    config = re.sub("/(etc|var/lib|run/secrets)/orders/", f"{machine}/", service.config)
    assert URL in config
    machine.mkdir()
    path = machine / "pydrm.toml"
    path.write_text(config.replace(URL, url))
    if "tls_cert" in config:
        certify(service.name, machine, shared="discover" in config)
    return str(path)


def certify(name: str, machine: Path, *, shared: bool) -> None:
    """Give *machine* a certificate from a CA that it shares with the others."""
    certificates = machine.parent / "certificates"
    make = [sys.executable, "-m", "pydrm", "certs"]
    if not certificates.exists():
        subprocess.run([*make, "init", "--cluster", "orders", "--dir", certificates], check=True)
        if shared:
            subprocess.run([*make, "replicas", "--dir", certificates], check=True)
    if shared:
        for made in ("ca.pem", "replicas.pem", "replicas.key"):
            shutil.copy(certificates / made, machine)
        return
    subprocess.run([*make, "node", name, "--dir", certificates], check=True)
    for made, read in (("ca.pem", "ca.pem"), (f"{name}.pem", "node.pem"), (f"{name}.key", "node.key")):
        shutil.copy(certificates / made, machine / read)
