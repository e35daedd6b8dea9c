"""The real API server, controllers, scheduler and CoreDNS, at `HOST` in a network namespace without a route out."""

import contextlib
import http.client
import json
import secrets
import shlex
import ssl
import subprocess
import time
from pathlib import Path
from typing import Any

from tests.support.namespaces import Namespace
from tests.support.waiting import wait_until

__all__ = ["API_PORT", "HOST", "PROGRAMS", "SERVICE_SUBNET", "ControlPlane"]

HOST = "10.88.0.1"
API_PORT = 6443
SERVICE_SUBNET = "10.96.0.0/24"
PROGRAMS = (
    *("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "coredns"),
    *("openssl", "setpriv"),
)


class ControlPlane:
    """
    Use it from a thread that has entered *network*. Its servers exit with that thread. `PROGRAMS` must be in *path*.

    Attributes:
        directory: Has the logs and the kubeconfig.
    """

    def __init__(self, directory: Path, network: Namespace, path: str) -> None:
        self.directory = directory
        self.network = network
        self.environment = {
            "PATH": path,
            "KUBECONFIG": f"{directory}/kubeconfig",
            "KUBECACHEDIR": f"{directory}/cache",
        }
        self._token = secrets.token_hex(16)
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        self.network.run(f"ip address add {HOST}/32 dev lo; echo 1 > /proc/sys/net/ipv4/ip_forward")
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
        self._wait_for("/api/v1/namespaces/default/configmaps/kube-root-ca.crt")

    def close(self) -> None:
        for daemon in self._daemons.values():
            daemon.kill()
            daemon.wait()

    def kubectl(self, line: str, *, stdin: str | None = None) -> str:
        """Run kubectl, which must succeed, and return its output."""
        command = ["kubectl", *shlex.split(line)]
        run = subprocess.run(
            command, cwd=self.directory, env=self.environment, input=stdin, capture_output=True, text=True
        )
        assert run.returncode == 0, run.stdout + run.stderr
        return run.stdout

    def api(self, method: str, path: str, body: object = None) -> Any:
        """Return the decoded response, or None if the request failed."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content_type}
        connection = http.client.HTTPSConnection(HOST, API_PORT, context=self._tls, timeout=20)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return json.load(response) if response.status < 300 else None
        return None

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
            f"--service-account-issuer https://{HOST}:{API_PORT} --service-cluster-ip-range {SERVICE_SUBNET} "
            "--kubelet-preferred-address-types InternalIP",
        )
        self._wait_for("/api/v1/namespaces/default")

    def _write_credentials(self) -> None:
        # The second address is that of the Service "kubernetes".
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=lab -addext subjectAltName=IP:{HOST},IP:10.96.0.1"
        command = ["openssl", *request.split(), "-keyout", "key.pem", "-out", "cert.pem"]
        subprocess.run(command, cwd=self.directory, env=self.environment, check=True, capture_output=True)
        self._tls = ssl.create_default_context(cafile=self.directory / "cert.pem")
        (self.directory / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        server = {"server": f"https://{HOST}:{API_PORT}", "certificate-authority": f"{self.directory}/cert.pem"}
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
        command = ["setpriv", "--pdeathsig=KILL", name, *flags.split()]
        with (self.directory / f"{name}.log").open("ab") as log:
            self._daemons[name] = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdout=log, stderr=log
            )

    def _wait_for(self, path: str) -> None:
        def exists() -> bool:
            exited = [name for name, daemon in self._daemons.items() if daemon.poll() is not None]
            assert not exited, (self.directory / f"{exited[0]}.log").read_text()[-2000:]
            time.sleep(0.5)
            return self.api("GET", path) is not None

        wait_until(exists, lambda: f"the control plane has not created {path}")
