"""
Decodes the pods that the Kubernetes API returns, and decides from their specifications which may run a replica. Pure.

A label selector alone is unreliable: a rollout can change it, and workers or Jobs often share their app's labels.

    Rule 1.  Every pod of this pod's own workload is a replica, whatever its labels.
    Rule 2.  So is a selected pod that resembles this one: it declares the port of `discover`, runs `pydrm run`, or has
             the same command. If this pod doesn't declare the port either, a replica's variables are enough.
    Rule 3.  Another selected pod is UNCERTAIN if it could get a replica's settings or keep its directory, or if only
             its arguments differ. Otherwise it is UNRELATED.
    Rule 4.  A pod that isn't selected is SIMILAR if it resembles this one, or has a replica's variables.
"""

import re
from collections.abc import Collection, Sequence
from typing import Any

import msgspec

from pydrm.config.identical import replica_name
from pydrm.engine.discovery.pods import Pod, Role

# A program that only uses `Client` has none of these.
_REPLICA_VARIABLES = frozenset({"PYDRM_POD_SELECTOR", "PYDRM_DISCOVER", "PYDRM_DATA_DIR", "PYDRM_CONFIG"})
_PYDRM_RUN = re.compile(r"\bpydrm run\b")


def classify(items: Sequence[PodObject], selected: Collection[str], *, own_name: str, port: int) -> list[Pod]:
    """Return the scheduled, unfinished pods that may matter. *selected* has the uids that `pod_selector` matches."""
    own = next((item for item in items if item.metadata.name == own_name), None)
    template = _Template(own, port)
    return [
        _pod(item, role, template)
        for item in items
        if item.spec.node_name
        and item.status.phase not in ("Succeeded", "Failed")
        and (role := template.role_of(item, is_selected=item.metadata.uid in selected)) is not None
    ]


class _Template:
    """Compares pods with this process's own pod. If that is unknown, every selected pod counts as a replica."""

    def __init__(self, own: PodObject | None, port: int) -> None:
        self._own = own
        self._port = port
        self._mine = (self.marked(own) or own.spec.long_running) if own is not None else []
        self.is_marked = own is not None and bool(self.marked(own))
        self._declares_port = any(one.declares(port) for one in self._mine)

    def role_of(self, item: PodObject, *, is_selected: bool) -> Role | None:
        if self._own is not None and item.workload == self._own.workload:
            return Role.REPLICA
        containers = item.spec.long_running
        same = [any(one.program == mine.program for one in containers) for mine in self._mine]
        # Without a mark, this pod's containers include its sidecars, which unrelated pods have too.
        resembles = any(map(self._resembles, containers)) or (any(same) and (self.is_marked or all(same)))
        if not is_selected:
            return Role.SIMILAR if resembles or self.marked(item) else None
        if resembles or self._own is None:
            return Role.REPLICA
        if any(one.has_variables or one.env_from or item.spec.can_write(one) for one in containers):
            return Role.UNCERTAIN
        if any(one.program[0] == mine.program[0] for one in containers for mine in self._mine):
            return Role.UNCERTAIN
        return Role.UNRELATED

    def marked(self, item: PodObject) -> list[_Container]:
        """Return the containers whose own specification shows a replica, by the strongest sign that any of them has."""
        containers = item.spec.long_running
        declaring = [one for one in containers if one.declares(self._port)]
        return declaring or [one for one in containers if one.has_variables or one.runs_pydrm]

    def _resembles(self, container: _Container) -> bool:
        if container.declares(self._port) or container.runs_pydrm:
            return True
        return container.has_variables and not self._declares_port


def _pod(item: PodObject, role: Role, template: _Template) -> Pod:
    marked = template.marked(item)
    containers = marked or item.spec.long_running
    names = {one.name for one in containers}
    statuses = [one for one in (*item.status.containers, *item.status.init_containers) if one.name in names]
    running = ["running" in one.state for one in statuses]
    # It may be a replica that has crashed, and whose directory has the newest state.
    may_return = item.spec.restart_policy == "Always" and any(map(item.spec.can_write, containers))
    return Pod(
        item.metadata.name,
        item.metadata.uid,
        tuple(one["ip"] for one in item.status.ips if "ip" in one),
        has_started=any(one.restart_count or one.last_state or one.state.keys() - {"waiting"} for one in statuses),
        is_running=any(running),
        grace_s=item.spec.termination_grace_period_seconds,
        role=role,
        # If replicas have no mark, its absence means nothing.
        is_marked=bool(marked) or (not template.is_marked and all(running)),
        may_hide_state=may_return and not all(running),
        workload=item.workload,
        node_prefix=replica_name(item.metadata.name, ""),
    )


# --- the fields of the API's objects that are used here --------------------------------------------------------------


class _Named(msgspec.Struct):
    name: str


class _Mount(msgspec.Struct, rename="camel"):
    name: str
    read_only: bool = False


class _Container(msgspec.Struct, rename="camel"):
    name: str
    image: str = ""
    command: list[str] = []
    args: list[str] = []
    ports: list[dict[str, Any]] = []
    env: list[_Named] = []
    env_from: list[dict[str, Any]] = []
    volume_mounts: list[_Mount] = []
    restart_policy: str = ""

    def declares(self, port: int) -> bool:
        return any(declared.get("containerPort") == port for declared in self.ports)

    @property
    def has_variables(self) -> bool:
        return any(variable.name in _REPLICA_VARIABLES for variable in self.env)

    @property
    def runs_pydrm(self) -> bool:
        return _PYDRM_RUN.search(" ".join([*self.command, *self.args])) is not None

    @property
    def program(self) -> tuple[str, ...]:
        """What it runs. Without a command, that is its image's entry point, in any version."""
        return (*(self.command or [re.sub(r"(:[^/@]*)?(@.*)?$", "", self.image)]), *self.args)


class _Spec(msgspec.Struct, rename="camel"):
    containers: list[_Container]
    init_containers: list[_Container] = []
    volumes: list[dict[str, Any]] = []
    node_name: str = ""
    restart_policy: str = "Always"
    termination_grace_period_seconds: int = 30

    @property
    def long_running(self) -> list[_Container]:
        """The containers, including native sidecars."""
        return [*self.containers, *(one for one in self.init_containers if one.restart_policy == "Always")]

    def can_write(self, container: _Container) -> bool:
        """Return whether *container* mounts a volume that could hold a `data_dir`."""
        kinds = {"configMap", "secret", "projected", "downwardAPI"}
        read_only = {volume.get("name") for volume in self.volumes if volume.keys() & kinds}
        return any(not mount.read_only and mount.name not in read_only for mount in container.volume_mounts)


class _ContainerStatus(msgspec.Struct, rename="camel"):
    name: str
    state: dict[str, Any] = {}
    last_state: dict[str, Any] = {}
    restart_count: int = 0


class _Status(
    msgspec.Struct,
    rename={"ips": "podIPs", "containers": "containerStatuses", "init_containers": "initContainerStatuses"},
):
    phase: str = ""
    ips: list[dict[str, str]] = []
    containers: list[_ContainerStatus] = []
    init_containers: list[_ContainerStatus] = []


class _Metadata(msgspec.Struct, rename="camel"):
    name: str
    uid: str
    generate_name: str = ""
    labels: dict[str, str] = {}


class PodObject(msgspec.Struct):
    metadata: _Metadata
    spec: _Spec
    status: _Status

    @property
    def workload(self) -> str:
        """
        A key that all pods of one Deployment, StatefulSet or other controller share.

        A ReplicaSet's pods are generated from the name DEPLOYMENT-HASH-. Unlike the owner reference, that name remains
        when an edited label makes the ReplicaSet release a pod.
        """
        generated = self.metadata.generate_name
        for label, value in self.metadata.labels.items():
            # Argo Rollouts adds a prefix to the label.
            if label.endswith("pod-template-hash") and generated.endswith(f"-{value}-"):
                return f"deployment/{generated.removesuffix(f'-{value}-')}"
        return generated or f"pod/{self.metadata.name}"
