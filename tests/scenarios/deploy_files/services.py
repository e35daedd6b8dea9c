"""
Reads the files in examples/deploy as systemd, Compose and Kubernetes do: which processes run, and how.

Each reader returns the services with a node, each as a `Service`.
"""

import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import yaml

__all__ = ["DEPLOY", "READERS", "Service", "compose_nodes", "kubernetes_documents", "unit_settings"]

DEPLOY = Path(__file__).parents[3] / "examples" / "deploy"


@attrs.frozen
class Service:
    """
    Attributes:
        command: The command line, as it is written in the file.
        config: The content of the file that PYDRM_CONFIG names.
        stop_timeout_s: How long the process may take to stop.
    """

    command: Sequence[str]
    config: str
    stop_timeout_s: float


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


def compose_nodes(file: str) -> dict[str, Any]:
    """Return the services of a Compose file, except the third party."""
    services = yaml.safe_load((DEPLOY / file).read_text())["services"]
    return {name: service for name, service in services.items() if name != "feed"}


def _systemd() -> Iterator[Service]:
    config = (DEPLOY / "systemd/pydrm.toml").read_text()
    for unit in sorted(DEPLOY.glob("systemd/*.service")):
        settings = unit_settings(unit)
        [command], [stop_timeout] = settings["ExecStart"], settings["TimeoutStopSec"]
        yield Service(shlex.split(command), config, float(stop_timeout))


def _compose(file: str) -> Iterator[Service]:
    config = yaml.safe_load((DEPLOY / file).read_text())["configs"]["pydrm.toml"]["content"]
    for service in compose_nodes(file).values():
        stop_timeout_s = float(service["stop_grace_period"].removesuffix("s"))
        yield Service(service.get("command") or _image_command(), config, stop_timeout_s)


def _kubernetes(file: str) -> Iterator[Service]:
    documents = {document["kind"]: document for document in kubernetes_documents(file)}
    config = documents["ConfigMap"]["data"]["pydrm.toml"]
    for kind in sorted(documents.keys() & {"StatefulSet", "Deployment"}):
        pod = documents[kind]["spec"]["template"]["spec"]
        [container] = pod["containers"]
        yield Service(container["command"], config, pod["terminationGracePeriodSeconds"])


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
