"""The pods of a simulated Kubernetes namespace, and their JSON as the API server sends it."""

from collections.abc import Mapping
from typing import Any

import attrs
import msgspec

__all__ = ["JOB", "OTHER_APP", "PORT", "WORKER", "Report", "Template", "pod_list"]

PORT = 7000


@attrs.frozen
class Template:
    """
    A pod template. The default is that of a replica.

    Attributes:
        workload, revision: The name of its Deployment or Job, and the hash of its ReplicaSet.
        app, track: Its labels. `selector` has both, unless the track is "".
        also_selects: Another value of the label "app" that `selector` matches.
        has_variables: Whether it sets PYDRM_POD_SELECTOR, and has an emptyDir.
        shares_environment: Whether it imports variables from the app's config map.
    """

    workload: str = "orders"
    revision: int = 1
    app: str = "orders"
    track: str = ""
    also_selects: str = ""
    command: str = "uvicorn"
    declares_port: bool = True
    has_variables: bool = True
    shares_environment: bool = False
    has_sidecar: bool = False
    is_job: bool = False

    @property
    def labels(self) -> dict[str, str]:
        return {"app": self.app, "track": self.track} | ({} if self.is_job else {"pod-template-hash": self._hash})

    @property
    def selector(self) -> str:
        apps = ",".join(filter(None, [self.app, self.also_selects]))
        return f"app in ({apps})" + (f",track in ({self.track})" if self.track else "")

    def matches(self, selector: str) -> bool:
        """Evaluate a selector in the form of `selector`, or ""."""
        terms = [term.lstrip(",").split(" in (") for term in selector.split(")") if term]
        return all(self.labels[key] in values.split(",") for key, values in terms)

    @property
    def generate_name(self) -> str:
        return f"{self.workload}-" if self.is_job else f"{self.workload}-{self._hash}-"

    @property
    def _hash(self) -> str:
        return f"h{self.revision}"


WORKER = Template("orders-celery", command="celery", declares_port=False, has_variables=False, shares_environment=True)
JOB = Template("orders-report", command="report", declares_port=False, has_variables=False, is_job=True)
OTHER_APP = Template("billing", app="billing")


@attrs.frozen
class Report:
    """A pod as its kubelet last reported it. A sidecar runs as soon as the pod has an address."""

    template: Template
    ip: str = ""
    has_started: bool = False
    is_running: bool = False
    grace_s: float = 30.0


def pod_list(reports: Mapping[str, Report], selector: str) -> bytes:
    items = [pod_object(name, report) for name, report in reports.items() if report.template.matches(selector)]
    return msgspec.json.encode({"kind": "PodList", "metadata": {}, "items": items})


def pod_object(name: str, report: Report) -> dict[str, Any]:
    template = report.template
    container: dict[str, Any] = {"name": "web", "image": "orders", "command": [template.command]}
    if template.declares_port:
        container["ports"] = [{"containerPort": PORT}]
    if template.has_variables:
        container["env"] = [{"name": "PYDRM_POD_SELECTOR", "value": template.selector}]
        container["volumeMounts"] = [{"name": "scratch", "mountPath": "/data"}]
    if template.shares_environment:
        container["envFrom"] = [{"configMapRef": {"name": "orders"}}]
    crashed = {"terminated": {"exitCode": 1}} if report.has_started and not report.is_running else {}
    containers = [container]
    statuses = [{"name": "web", "state": {"running" if report.is_running else "waiting": {}}, "lastState": crashed}]
    if template.has_sidecar:
        containers.append({"name": "proxy", "image": "proxy"})
        statuses.append({"name": "proxy", "state": {"running" if report.ip else "waiting": {}}})
    return {
        "metadata": {"name": name, "uid": name, "generateName": template.generate_name, "labels": template.labels},
        "spec": {
            "containers": containers,
            "volumes": [{"name": "scratch", "emptyDir": {}}],
            "nodeName": f"node-{name}",
            "restartPolicy": "Never" if template.is_job else "Always",
            "terminationGracePeriodSeconds": int(report.grace_s),
        },
        "status": {
            "phase": "Running" if report.has_started else "Pending",
            "podIPs": [{"ip": report.ip}] if report.ip else [],
            "containerStatuses": statuses,
        },
    }
