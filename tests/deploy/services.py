"""
Reads the files in examples/deploy as systemd, Compose and Kubernetes do: which processes run, and how.

Each reader returns the services with a node, each as a `Service`. A machine's or a container's files are below a
directory of the test, so that nothing outside of it is used.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import yaml

__all__ = ["DEPLOY", "READERS", "Service", "kubernetes_documents", "unit_settings"]

DEPLOY = Path(__file__).parents[2] / "examples" / "deploy"
SYSTEMD_MACHINES = ("alpha", "beta", "gamma")


@attrs.frozen
class Service:
    """
    Attributes:
        name: The name of the node. An identical replica adds a suffix to its own.
        command: The command line, as it is written in the file.
        environment: The variables that the file sets.
        config: The content of the file that PYDRM_CONFIG names.
        stop_timeout_s: How long the process may take to stop.
    """

    name: str
    command: Sequence[str]
    environment: Mapping[str, str]
    config: str
    stop_timeout_s: float

    def local_command(self, *, web_port: str) -> list[str]:
        """Return the command line for this machine: with the programs of this Python, and a web server on loopback."""
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        found = shutil.which(Path(self.command[0]).name, path=path)
        assert found is not None, f"{self.command[0]} is not installed"
        local = {"0.0.0.0": "127.0.0.1", "8000": web_port}
        return [found, *(local.get(argument, argument) for argument in self.command[1:])]


def unit_settings(path: Path) -> dict[str, list[str]]:
    """Return the values of each setting of a systemd unit, in order."""
    settings: dict[str, list[str]] = {}
    for line in path.read_text().splitlines():
        if "=" in line and not line.startswith("#"):
            name, _, value = line.partition("=")
            settings.setdefault(name, []).append(value)
    return settings


def kubernetes_documents(file: str = "kubernetes.yaml") -> list[dict[str, Any]]:
    return list(yaml.safe_load_all((DEPLOY / file).read_text()))


def _systemd() -> Iterator[Service]:
    """Two machines with a node in a process of its own, and one with a node inside the web app."""
    config = (DEPLOY / "systemd/pydrm.toml").read_text()
    units = ("orders-node.service", "orders-node.service", "orders-web.service")
    for machine, unit in zip(SYSTEMD_MACHINES, units, strict=True):
        settings = unit_settings(DEPLOY / "systemd" / unit)
        assignments = [word for line in settings["Environment"] for word in shlex.split(line)]
        environment = dict(word.replace("%l", machine).split("=", 1) for word in assignments)
        [command], [stop_timeout] = settings["ExecStart"], settings["TimeoutStopSec"]
        yield Service(machine, shlex.split(command), environment, config, float(stop_timeout))


def _compose(file: str) -> Iterator[Service]:
    document = yaml.safe_load((DEPLOY / file).read_text())
    config = document["configs"]["pydrm.toml"]["content"]
    for name, service in document["services"].items():
        command = service.get("command") or _image_command()
        stop_timeout_s = float(service["stop_grace_period"].removesuffix("s"))
        replicas = service.get("deploy", {}).get("replicas")
        for container in [f"{name}-{number + 1}" for number in range(replicas)] if replicas else [name]:
            yield Service(container, command, service["environment"], config, stop_timeout_s)


def _kubernetes(file: str) -> Iterator[Service]:
    documents = {document["kind"]: document for document in kubernetes_documents(file)}
    config = documents["ConfigMap"]["data"]["pydrm.toml"]
    for kind, suffix in (("StatefulSet", str), ("Deployment", "5d8f-{}".format)):
        if (workload := documents.get(kind)) is None:
            continue
        spec = workload["spec"]["template"]["spec"]
        [container] = spec["containers"]
        for number in range(workload["spec"]["replicas"]):
            pod = f"{workload['metadata']['name']}-{suffix(number)}"
            environment = {
                # The only field that is asked for is the name.
                variable["name"]: variable.get("value", pod)
                for variable in container["env"]
            }
            yield Service(pod, container["command"], environment, config, spec["terminationGracePeriodSeconds"])


def _image_command() -> list[str]:
    """Return the command that the Dockerfile gives its image."""
    lines = (DEPLOY / "Dockerfile").read_text().splitlines()
    [command] = [line.removeprefix("CMD ") for line in lines if line.startswith("CMD ")]
    words: list[str] = yaml.safe_load(command)
    return words


READERS: Mapping[str, Callable[[], Iterator[Service]]] = {
    "systemd": _systemd,
    **{path.stem: partial(_compose, path.name) for path in sorted(DEPLOY.glob("compose*.yaml"))},
    **{path.stem: partial(_kubernetes, path.name) for path in sorted(DEPLOY.glob("kubernetes*.yaml"))},
}
