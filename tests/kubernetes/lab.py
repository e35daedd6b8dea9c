"""
A Kubernetes cluster without containers: the real API server, controllers, scheduler and CoreDNS, and `kubelet`.

Everything runs in anonymous network namespaces without a route out. The control plane is at `HOST`, in the namespace
that routes between the pods. Machine N has the pod addresses 10.88.N.0/24. Services have no cluster IPs.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import secrets
import shlex
import shutil
import ssl
import subprocess
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.kubernetes.kubelet import HOST, Kubelet
from tests.namespaces import Namespace
from tests.waiting import wait_until

__all__ = ["HOST", "Lab", "started_lab"]

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "coredns")
TOOLS = ("openssl", "setpriv", "unshare")
_API_PORT = 6443


@contextlib.contextmanager
def started_lab(directory: Path, images: Mapping[str, Path]) -> Iterator[Lab]:
    """
    Run a lab with three machines, and move this thread into its network. Skip the test if a program is missing.

    The programs are looked up in the directory PYDRM_KUBERNETES_BIN, which makes them required, and then on the PATH.
    """
    given = os.environ.get("PYDRM_KUBERNETES_BIN", "")
    path = os.pathsep.join(filter(None, [given, os.environ["PATH"]]))
    programs = {name: shutil.which(name, path=path) or "" for name in (*PROGRAMS, *TOOLS)}
    if missing := [name for name, found in programs.items() if not found]:
        (pytest.fail if given else pytest.skip)(f"not installed: {', '.join(missing)}; see docs/development/tests.md")
    with Namespace() as network, network.entered():
        network.run(f"ip address add {HOST}/32 dev lo; echo 1 > /proc/sys/net/ipv4/ip_forward")
        with contextlib.closing(Lab(directory, images, programs, network)) as lab:
            lab.start()
            yield lab


class Lab:
    """
    Attributes:
        directory: Has the logs of the control plane and of all containers.
        images: The working directory of each image. Other images fail to pull.
        kubelets: By the name of their machine.
    """

    def __init__(
        self, directory: Path, images: Mapping[str, Path], programs: Mapping[str, str], network: Namespace
    ) -> None:
        self.directory = directory
        self.images = images
        self.network = network
        self.kubelets = {f"n{number}": Kubelet(self, number) for number in (1, 2, 3)}
        self._programs = programs
        self._token = secrets.token_hex(16)
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._stopping = threading.Event()
        self._watcher = threading.Thread(target=self._watch, daemon=True)

    def start(self) -> None:
        self._write_credentials()
        self._spawn("etcd", "--data-dir etcd --unsafe-no-fsync")
        self.start_api_server()
        shared = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        self._spawn("kube-controller-manager", f"{shared} --root-ca-file cert.pem --flex-volume-plugin-dir flex")
        self._spawn("kube-scheduler", shared)
        # The cache and the TTL are those that kubeadm configures.
        zone = f"kubernetes cluster.local {{\n kubeconfig {self.directory}/kubeconfig lab\n ttl 30\n }}"
        (self.directory / "Corefile").write_text(f".:53 {{\n bind {HOST}\n {zone}\n cache 30\n loadbalance\n}}\n")
        self._spawn("coredns", "-conf Corefile")
        self._watcher.start()
        self._wait_for("/api/v1/namespaces/default/configmaps/kube-root-ca.crt")

    def close(self) -> None:
        self._stopping.set()
        if self._watcher.is_alive():
            self._watcher.join()
        for kubelet in self.kubelets.values():
            kubelet.close()
        for daemon in self._daemons.values():
            daemon.kill()
            daemon.wait()

    def kubectl(self, line: str, *, stdin: str | None = None) -> str:
        """Run kubectl, which must succeed, and return its output."""
        command = [self._programs["kubectl"], "--kubeconfig=kubeconfig", "--cache-dir=cache", *shlex.split(line)]
        run = subprocess.run(command, cwd=self.directory, env={}, input=stdin, capture_output=True, text=True)
        assert run.returncode == 0, run.stdout + run.stderr
        return run.stdout

    def api(self, method: str, path: str, body: object = None) -> Any:
        """Return the decoded response, or None if the request failed."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content_type}
        connection = http.client.HTTPSConnection(HOST, _API_PORT, context=self._tls, timeout=20)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return json.load(response) if response.status < 300 else None
        return None

    # --- faults ------------------------------------------------------------------------------------------------------

    def stop_api_server(self) -> None:
        daemon = self._daemons.pop("kube-apiserver")
        daemon.kill()
        daemon.wait()

    def start_api_server(self) -> None:
        self._spawn(
            "kube-apiserver",
            f"--etcd-servers http://127.0.0.1:2379 --bind-address {HOST} --advertise-address {HOST} "
            "--tls-cert-file cert.pem --tls-private-key-file key.pem --token-auth-file tokens.csv "
            "--service-account-key-file cert.pem --service-account-signing-key-file key.pem --authorization-mode RBAC "
            f"--service-account-issuer https://{HOST}:{_API_PORT} --service-cluster-ip-range 10.96.0.0/24",
        )
        self._wait_for("/api/v1/namespaces/default")

    def cut_off(self, *machines: str) -> None:
        """Separate *machines* from the others and from the control plane. They still reach other ports of `HOST`."""
        side = "{ " + ", ".join(self.kubelets[name].subnet for name in machines) + " }"
        self.network.filter(
            "forward", f"ip saddr {side} ip daddr != {side} drop; ip daddr {side} ip saddr != {side} drop"
        )
        self.network.filter("input", f"ip saddr {side} meta l4proto {{ tcp, udp }} th dport {{ 53, {_API_PORT} }} drop")
        for name in machines:
            self.kubelets[name].is_connected = False

    def power_off(self, *machines: str) -> None:
        self.cut_off(*machines)
        for name in machines:
            self.kubelets[name].close()

    def repair(self) -> None:
        """Reconnect all machines, and replace those that are off with empty ones."""
        self.network.run("nft flush ruleset")
        for name, kubelet in self.kubelets.items():
            if kubelet.is_closed:
                self.kubelets[name] = Kubelet(self, kubelet.number)
            kubelet.is_connected = True

    # --- the control plane -------------------------------------------------------------------------------------------

    def _write_credentials(self) -> None:
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=lab -addext subjectAltName=IP:{HOST}"
        command = [self._programs["openssl"], *request.split(), "-keyout", "key.pem", "-out", "cert.pem"]
        subprocess.run(command, cwd=self.directory, check=True, capture_output=True)
        self._tls = ssl.create_default_context(cafile=self.directory / "cert.pem")
        (self.directory / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        server = {"server": f"https://{HOST}:{_API_PORT}", "certificate-authority": f"{self.directory}/cert.pem"}
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "lab",
            "clusters": [{"name": "lab", "cluster": server}],
            "users": [{"name": "lab", "user": {"token": self._token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        }
        (self.directory / "kubeconfig").write_text(json.dumps(kubeconfig))

    def _spawn(self, name: str, flags: str) -> None:
        command = [self._programs["setpriv"], "--pdeathsig=KILL", self._programs[name], *flags.split()]
        with (self.directory / f"{name}.log").open("ab") as log:
            self._daemons[name] = subprocess.Popen(command, cwd=self.directory, env={}, stdout=log, stderr=log)

    def _wait_for(self, path: str) -> None:
        def exists() -> bool:
            exited = [name for name, daemon in self._daemons.items() if daemon.poll() is not None]
            assert not exited, (self.directory / f"{exited[0]}.log").read_text()[-2000:]
            return not self._stopping.wait(0.5) and self.api("GET", path) is not None

        wait_until(exists, lambda: f"the control plane has not created {path}")

    def _watch(self) -> None:
        while not self._stopping.wait(0.5):
            if (found := self.api("GET", "/api/v1/namespaces/default/pods")) is not None:
                for name, kubelet in list(self.kubelets.items()):
                    kubelet.sync([pod for pod in found["items"] if pod["spec"].get("nodeName") == name])
