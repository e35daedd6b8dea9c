"""
A stand-in for the kubelet. It runs pods of one container as processes, and reports them to the real API server.

A container has its own network, mounts and host name, and runs as user 10001 with the programs of this Python. It is
PID 1 unless the pod shares its process namespace. Imitated: emptyDir, secret, config map and service account volumes,
HTTP probes, a preStop sleep, the grace period, and restarts with backoff or for another image. Not imitated: images,
updates of volumes, resource limits and NetworkPolicy.
"""

import base64
import contextlib
import http.client
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
import uuid
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.scenarios.kubernetes.control_plane import HOST
from tests.support.namespaces import Namespace

if TYPE_CHECKING:
    from tests.scenarios.kubernetes.lab import Lab

__all__ = ["Kubelet", "Pod"]

_USER = 10001
_BASE = "/api/v1/namespaces/default"
_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_HEARTBEAT_S = 10.0
_numbers = itertools.count(1)


class Kubelet:
    """
    Attributes:
        is_connected: Whether it reaches the API server. Its pods keep running either way.
        pods: All pods that it has started, by uid.
    """

    def __init__(self, lab: Lab, number: int) -> None:
        self.lab = lab
        self.number = number
        self.name = f"n{number}"
        self.subnet = f"10.88.{number}.0/24"
        self.boot_id = uuid.uuid4()
        self.is_connected = True
        self.is_closed = False
        self.pods: dict[str, Pod] = {}
        self._heartbeat_at = 0.0

    def sync(self, objects: list[dict[str, Any]]) -> None:
        """Run the pods that the API server has bound to this machine, and stop the others."""
        if not self.is_connected:
            return
        if time.monotonic() >= self._heartbeat_at:
            self._heartbeat_at = time.monotonic() + _HEARTBEAT_S
            self._heartbeat()
        wanted = {one["metadata"]["uid"]: one for one in objects}
        for uid in wanted.keys() - self.pods.keys():
            self.pods[uid] = Pod(self, wanted[uid])
        for uid, pod in self.pods.items():
            pod.object = wanted.get(uid, pod.object)
            # Like the real kubelet, it gives even a force-deleted pod its grace period.
            if pod.deleted_at is None and (uid not in wanted or "deletionTimestamp" in pod.object["metadata"]):
                pod.deleted_at = time.monotonic()

    def close(self) -> None:
        """Kill all containers, without a report."""
        self.is_connected, self.is_closed = False, True
        for pod in list(self.pods.values()):
            pod.thread.join()

    def api(self, method: str, path: str, body: object = None) -> Any:
        return self.lab.api(method, path, body) if self.is_connected else None

    def _heartbeat(self) -> None:
        if self.api("GET", f"/api/v1/nodes/{self.name}") is None:
            labels = {"kubernetes.io/hostname": self.name}
            self.api("POST", "/api/v1/nodes", {"metadata": {"name": self.name, "labels": labels}})
            self.api("POST", _LEASES, {"metadata": {"name": self.name}})
        room = {"cpu": "8", "memory": "16Gi", "pods": "110"}
        ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": _now()}
        status = {"capacity": room, "allocatable": room, "conditions": [ready]}
        self.api("PATCH", f"/api/v1/nodes/{self.name}/status", {"status": status})
        self.api("PATCH", f"{_LEASES}/{self.name}", {"spec": {"holderIdentity": self.name, "renewTime": _now()}})


class Pod:
    """
    Runs in a thread of its own.

    Attributes:
        object: The latest version from the API server.
        starts: How often its container has started.
    """

    def __init__(self, kubelet: Kubelet, object: dict[str, Any]) -> None:
        self.kubelet = kubelet
        self.object = object
        self.name, self._uid, self._spec = object["metadata"]["name"], object["metadata"]["uid"], object["spec"]
        [self._container] = self._spec["containers"]
        self.image = self._container["image"]
        self._number = next(_numbers)
        self.ip = f"10.88.{kubelet.number}.{self._number}"
        self.log = kubelet.lab.directory / f"{self.name}.log"
        self.deleted_at: float | None = None
        self.starts = 0
        self.is_ready = False
        self._directory = kubelet.lab.directory / "pods" / self.name
        self._process: subprocess.Popen[bytes] | None = None
        self._state: dict[str, Any] = {"waiting": {"reason": "ImagePullBackOff"}}
        self._last_state: dict[str, Any] = {}
        self._reported: object = None
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def send_signal(self, number: int) -> None:
        """Signal the container's main process."""
        if self._process is None or not self.is_running:
            return
        pid = self._process.pid
        with contextlib.suppress(OSError, IndexError):
            if not self._spec.get("shareProcessNamespace"):
                pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
            os.kill(pid, number)

    def get(self, port: int, path: str, timeout_s: float = 5.0) -> tuple[int, str]:
        """Return the status and the body of an HTTP response, or 0 and the error."""
        try:
            with contextlib.closing(http.client.HTTPConnection(self.ip, port, timeout=timeout_s)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    # --- the pod -----------------------------------------------------------------------------------------------------

    @property
    def _stays(self) -> bool:
        return self.deleted_at is None and not self.kubelet.is_closed

    @property
    def _has_new_image(self) -> bool:
        return self.object["spec"]["containers"][0]["image"] != self.image

    def _run(self) -> None:
        while self._stays and not self._write_volumes():
            time.sleep(1)
        with Namespace() as network:
            link, router = f"pod{self._number}", self.kubelet.lab.network
            router.run(f"ip link add {link} up type veth peer name eth0 netns {network.path}")
            router.run(f"ip route add {self.ip} dev {link}")
            network.run(f"ip address add {self.ip} dev eth0; ip link set eth0 up")
            network.run(f"ip route add default via {HOST} dev eth0 onlink")
            start_at = backoff_s = 0.0
            while self._stays:
                if self._has_new_image:
                    self.image, start_at, backoff_s = self.object["spec"]["containers"][0]["image"], 0.0, 0.0
                if self.image in self.kubelet.lab.images and time.monotonic() >= start_at:
                    self._run_container(network)
                    start_at, backoff_s = time.monotonic() + backoff_s, min(2 * backoff_s or 10.0, 300.0)
                self._report()
                time.sleep(0.5)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}}
        self.kubelet.api("DELETE", f"{_BASE}/pods/{self.name}", options)

    def _write_volumes(self) -> bool:
        """Return whether all that they refer to exists."""
        group = self._spec["securityContext"].get("fsGroup", 0)
        for volume in self._spec["volumes"]:
            path = self._directory / volume["name"]
            path.mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, group)
            path.chmod(0o2777 if "emptyDir" in volume else 0o2755)
            try:
                files = {} if "emptyDir" in volume else self._files(volume)
            except LookupError:
                return False
            for name, content in files.items():
                (path / name).write_bytes(content)
                (path / name).chmod(volume.get("secret", {}).get("defaultMode", 0o644))
        return True

    def _files(self, source: dict[str, Any]) -> dict[str, bytes]:
        def call(method: str, path: str, body: object = None) -> Any:
            if (found := self.kubelet.api(method, f"{_BASE}/{path}", body)) is None:
                raise LookupError(path)
            return found

        match source:
            case {"projected": {"sources": sources}}:
                return {name: content for one in sources for name, content in self._files(one).items()}
            case {"serviceAccountToken": {"path": path}}:
                spec = {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": self.name, "uid": self._uid}}
                issued = call("POST", f"serviceaccounts/{self._spec['serviceAccountName']}/token", {"spec": spec})
                return {path: issued["status"]["token"].encode()}
            case {"downwardAPI": {"items": [{"path": path, "fieldRef": {"fieldPath": "metadata.namespace"}}]}}:
                return {path: b"default"}
            case {"secret": {"secretName": name}}:
                return {key: base64.b64decode(text) for key, text in call("GET", f"secrets/{name}")["data"].items()}
            case {"configMap": {"name": name}}:
                return {key: text.encode() for key, text in call("GET", f"configmaps/{name}")["data"].items()}
        raise NotImplementedError(source)

    def _report(self) -> None:
        container = {
            "name": self._container["name"],
            "image": self.image,
            "imageID": "",
            "ready": self.is_ready,
            "state": self._state,
            "lastState": self._last_state,
            "restartCount": max(self.starts - 1, 0),
        }
        # The node controller marks the pods of an unreachable machine as not ready.
        conditions = {one["type"]: one for one in self.object["status"].get("conditions", [])}
        ready = str(self.is_ready)
        if self._reported == container and conditions.get("Ready", {}).get("status") == ready:
            return
        if conditions.get("Ready", {}).get("status") != ready:
            conditions["Ready"] = {"type": "Ready", "status": ready, "lastTransitionTime": _now()}
        status = {
            "phase": "Running" if self.starts else "Pending",
            "podIP": self.ip,
            "podIPs": [{"ip": self.ip}],
            "conditions": list(conditions.values()),
            "containerStatuses": [container],
        }
        patch = {"metadata": {"uid": self._uid}, "status": status}
        if (updated := self.kubelet.api("PATCH", f"{_BASE}/pods/{self.name}/status", patch)) is not None:
            self.object, self._reported = updated, container

    # --- the container -----------------------------------------------------------------------------------------------

    def _run_container(self, network: Namespace) -> None:
        environment = {
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYTHONPATH": str(Path(__file__).parents[3]),
            "KUBERNETES_SERVICE_HOST": HOST,
            "KUBERNETES_SERVICE_PORT": "6443",
            **{one["name"]: one["value"] for one in self._container.get("env", ())},
        }
        image = self.kubelet.lab.images[self.image]
        with network.entered(), self.log.open("ab") as log:
            self._process = process = subprocess.Popen(
                self._command(), cwd=image, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.starts += 1
        self._state = {"running": {"startedAt": _now()}}
        try:
            self._supervise()
        finally:
            process.kill()
            code = process.wait()
        self.is_ready = False
        self._last_state = {"terminated": {"exitCode": code if code >= 0 else 128 - code}}
        self._state = {"waiting": {"reason": "CrashLoopBackOff"}}

    def _command(self) -> list[str]:
        """Return a command line that starts the container. What it writes outside its volumes is lost at its exit."""
        root = self._directory / ".root"
        root.mkdir(exist_ok=True)
        steps = [f"mount -n -t tmpfs tmpfs {root}", "mount -n -t tmpfs tmpfs /run"]
        for top in ("etc", "var"):
            options = f"lowerdir=/{top},upperdir={root}/{top},workdir={root}/{top}.work"
            steps += [f"mkdir {root}/{top} {root}/{top}.work", f"mount -n -t overlay overlay -o {options} /{top}"]
        for mount in self._container["volumeMounts"]:
            target = mount["mountPath"]
            assert target.startswith(("/etc/", "/run/", "/var/")), "this would create a directory on the real machine"
            steps += [f"mkdir -p {target}", f"mount -n --bind {self._directory / mount['name']} {target}"]
        steps += [
            f"hostname {self.name}",
            "rm -f /etc/resolv.conf /etc/hosts",
            f"printf 'nameserver {HOST}\\nsearch default.svc.cluster.local\\noptions ndots:5\\n' > /etc/resolv.conf",
            f"printf '127.0.0.1 localhost\\n{self.ip} {self.name}\\n' > /etc/hosts",
            f"echo {self.kubelet.boot_id} > {root}/boot_id",
            f"mount -n --bind {root}/boot_id /proc/sys/kernel/random/boot_id",
            'exec "$@"',
        ]
        pid_1 = [] if self._spec.get("shareProcessNamespace") else ["--pid", "--kill-child"]
        # The user may read everything, because this Python may be installed in the home directory of root.
        user = (
            f"setpriv --reuid={_USER} --regid={_USER} --groups={self._spec['securityContext'].get('fsGroup', _USER)} "
            "--inh-caps=+dac_read_search --ambient-caps=+dac_read_search --pdeathsig=KILL"
        )
        script = ["sh", "-ec", "\n".join(steps), "sh"]
        return ["unshare", "--mount", "--uts", *pid_1, *script, *user.split(), *self._container["command"]]

    def _supervise(self) -> None:
        """Return when the container has exited or must be killed."""
        pre_stop_s = self._container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
        startup, liveness, readiness = (
            _Probe(self, self._container, f"{kind}Probe") for kind in ("startup", "liveness", "readiness")
        )
        stops_at, is_signalled, has_started = None, False, False
        while self.is_running and not self.kubelet.is_closed and not self._has_new_image:
            now = time.monotonic()
            is_alive = (liveness if has_started else startup).passes()
            has_started = has_started or bool(is_alive)
            if stops_at is None and (self.deleted_at is not None or is_alive is False):
                stops_at = now
            if stops_at is not None and now >= stops_at + self._spec["terminationGracePeriodSeconds"]:
                return
            if stops_at is not None and now >= stops_at + pre_stop_s and not is_signalled:
                self.send_signal(signal.SIGTERM)
                is_signalled = True
            self.is_ready = has_started and bool(readiness.passes())
            self._report()
            time.sleep(0.2)


class _Probe:
    def __init__(self, pod: Pod, container: dict[str, Any], kind: str) -> None:
        self._pod, self._spec = pod, container.get(kind)
        if self._spec is None:
            self._due_at, self._passes = float("inf"), True
            return
        [self._port] = [one["containerPort"] for one in container["ports"] if one["name"] == self._target["port"]]
        self._due_at = time.monotonic() + self._spec["periodSeconds"]
        self._failures = 0
        self._passes: bool | None = None

    @property
    def _target(self) -> dict[str, Any]:
        return self._spec["httpGet"]

    def passes(self) -> bool | None:
        """Probe if that is due. Return None until there is a success, or enough failures."""
        if time.monotonic() >= self._due_at:
            self._due_at = time.monotonic() + self._spec["periodSeconds"]
            status, _ = self._pod.get(self._port, self._target["path"], self._spec["timeoutSeconds"])
            self._failures = 0 if 200 <= status < 400 else self._failures + 1
            if not 0 < self._failures < self._spec["failureThreshold"]:
                self._passes = not self._failures
        return self._passes


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
