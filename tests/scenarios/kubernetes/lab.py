"""
A Kubernetes cluster without containers: the real control plane, and the stand-in of `kubelet`.

Everything runs in anonymous network namespaces without a route out. The control plane is at `HOST`, in the namespace
that routes between the pods. Machine N has the pod addresses 10.88.N.0/24. Services have no cluster IPs.
"""

import contextlib
import os
import shutil
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.scenarios.kubernetes.control_plane import API_PORT, PROGRAMS, ControlPlane
from tests.scenarios.kubernetes.kubelet import Kubelet
from tests.support.namespaces import Namespace

__all__ = ["Lab", "started_lab"]


@contextlib.contextmanager
def started_lab(directory: Path, images: Mapping[str, Path]) -> Iterator[Lab]:
    """
    Run a lab with three machines, and move this thread into its network. Skip the test if a program is missing.

    The programs are looked up in the directory PYDRM_KUBERNETES_BIN, which makes them required, and then on the PATH.
    """
    given = os.environ.get("PYDRM_KUBERNETES_BIN", "")
    path = os.pathsep.join(filter(None, [given, os.environ["PATH"]]))
    if missing := [name for name in (*PROGRAMS, "unshare") if not shutil.which(name, path=path)]:
        (pytest.fail if given else pytest.skip)(f"not installed: {', '.join(missing)}; see docs/development/tests.md")
    with Namespace() as network, network.entered(), contextlib.closing(Lab(directory, network, path, images)) as lab:
        lab.start()
        yield lab


class Lab(ControlPlane):
    """
    Attributes:
        directory: Has the logs of the control plane and of all containers.
        images: The working directory of each image. Other images fail to pull.
        kubelets: By the name of their machine.
    """

    def __init__(self, directory: Path, network: Namespace, path: str, images: Mapping[str, Path]) -> None:
        super().__init__(directory, network, path)
        self.images = images
        self.kubelets = {f"n{number}": Kubelet(self, number) for number in (1, 2, 3)}
        self._stopping = threading.Event()
        self._watcher = threading.Thread(target=self._watch, daemon=True)

    def start(self) -> None:
        super().start()
        self._watcher.start()

    def close(self) -> None:
        self._stopping.set()
        if self._watcher.is_alive():
            self._watcher.join()
        for kubelet in self.kubelets.values():
            kubelet.close()
        super().close()

    def cut_off(self, *machines: str) -> None:
        """Separate *machines* from the others and from the control plane. They still reach other ports of `HOST`."""
        side = "{ " + ", ".join(self.kubelets[name].subnet for name in machines) + " }"
        self.network.filter(
            "forward", f"ip saddr {side} ip daddr != {side} drop; ip daddr {side} ip saddr != {side} drop"
        )
        self.network.filter("input", f"ip saddr {side} meta l4proto {{ tcp, udp }} th dport {{ 53, {API_PORT} }} drop")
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

    def _watch(self) -> None:
        while not self._stopping.wait(0.5):
            if (found := self.api("GET", "/api/v1/namespaces/default/pods")) is not None:
                for name, kubelet in list(self.kubelets.items()):
                    kubelet.sync([pod for pod in found["items"] if pod["spec"].get("nodeName") == name])
