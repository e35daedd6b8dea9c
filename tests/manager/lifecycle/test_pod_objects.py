"""Which pods of a namespace may run a replica, judging by their specifications."""

from typing import Any

import msgspec
import pytest

from pydrm.engine.discovery.pods import Pod, Role
from pydrm.manager.lifecycle.pod_objects import PodObject, classify

PORT = {"ports": [{"containerPort": 7001}]}
VARIABLES = {"env": [{"name": "PYDRM_POD_SELECTOR", "value": "app=orders"}]}
SCRATCH = {"volumeMounts": [{"name": "scratch"}]}
CELERY = {"command": ["celery", "worker"]}
UVICORN = {"command": ["uvicorn"], "args": ["web:app"]}


def item(deployment: str, container: dict[str, Any], *, hash: str = "5d8f", **spec: Any) -> dict[str, Any]:
    name = f"{deployment}-{hash}-x2k4p"
    labels = {"pod-template-hash": hash}
    return {
        "metadata": {"name": name, "uid": name, "generateName": f"{deployment}-{hash}-", "labels": labels},
        "spec": {
            "nodeName": "n1",
            "containers": [{"name": "app", "image": "registry:5000/orders:2", **container}, {"name": "proxy"}],
            "volumes": [{"name": "scratch", "emptyDir": {}}, {"name": "token", "projected": {}}],
            **spec,
        },
        "status": {
            "containerStatuses": [
                {"name": "app", "state": {"waiting": {}}},
                {"name": "proxy", "state": {"running": {}}},
            ]
        },
    }


def judged(other: dict[str, Any], *, is_selected: bool = True, own: dict[str, Any] = PORT | UVICORN) -> Pod | None:
    items = msgspec.convert([item("orders", own), other], list[PodObject])
    selected = {items[1].metadata.uid} if is_selected else set()
    me, *others = classify(items, selected, own_name=items[0].metadata.name, port=7001)
    assert me.role is Role.REPLICA
    return others[0] if others else None


@pytest.mark.parametrize("is_selected", [True, False])
def test_every_pod_of_the_own_deployment_is_a_replica(*, is_selected: bool):
    assert judged(item("orders", CELERY, hash="7b9c"), is_selected=is_selected).role is Role.REPLICA


def test_deployment_whose_name_extends_the_own_is_another_one():
    assert judged(item("orders-5d8f", CELERY), is_selected=False) is None


def test_pods_of_a_stateful_set_are_one_workload():
    pods = [item("orders", {}), item("orders", {}), item("other", {})]
    for pod, name in zip(pods, ["orders-0", "orders-1", "other-0"], strict=True):
        pod["metadata"] = {"name": name, "uid": name, "generateName": name[:-1]}

    found = classify(msgspec.convert(pods, list[PodObject]), (), own_name="orders-0", port=7001)

    assert [pod.role for pod in found] == [Role.REPLICA, Role.REPLICA, Role.SIMILAR]


@pytest.mark.parametrize(
    ("container", "selected", "unselected"),
    [
        (CELERY | PORT, Role.REPLICA, Role.SIMILAR),
        (UVICORN, Role.REPLICA, Role.SIMILAR),
        ({"command": ["sh", "-c", "exec pydrm run /etc/pydrm.toml"]}, Role.REPLICA, Role.SIMILAR),
        (CELERY | VARIABLES, Role.UNCERTAIN, Role.SIMILAR),
        (CELERY | {"envFrom": [{"configMapRef": {"name": "orders"}}]}, Role.UNCERTAIN, None),
        (CELERY | SCRATCH, Role.UNCERTAIN, None),
        (UVICORN | {"args": ["other:app"]}, Role.UNCERTAIN, None),
        (CELERY | {"volumeMounts": [{"name": "token"}, {"name": "scratch", "readOnly": True}]}, Role.UNRELATED, None),
        (CELERY | {"env": [{"name": "PYDRM_ADMIN", "value": "orders:8001"}]}, Role.UNRELATED, None),
    ],
)
def test_role_of_another_workload(container: dict[str, Any], selected: Role, unselected: Role | None):
    assert judged(item("other", container)).role is selected
    assert getattr(judged(item("other", container), is_selected=False), "role", None) is unselected


def test_shared_sidecar_does_not_make_a_worker_a_replica():
    assert judged(item("other", CELERY), own=UVICORN).role is Role.UNCERTAIN
    assert judged(item("other", UVICORN), own=UVICORN).role is Role.REPLICA


def test_variables_are_enough_if_the_own_pod_declares_no_port():
    assert judged(item("other", CELERY | VARIABLES), own=VARIABLES | UVICORN).role is Role.REPLICA


@pytest.mark.parametrize(
    ("image", "role"),
    [
        ("registry:5000/orders", Role.REPLICA),
        ("registry:5000/orders:1@sha256:00", Role.REPLICA),
        ("registry:5000/redis:2", Role.UNRELATED),
    ],
)
def test_entry_point_of_the_same_image_is_the_same_command(image: str, role: Role):
    assert judged(item("other", {"image": image}), own=PORT).role is role


def test_every_selected_pod_is_a_replica_if_the_own_pod_is_unknown():
    items = msgspec.convert([item("other", CELERY)], list[PodObject])

    assert [pod.role for pod in classify(items, {items[0].metadata.uid}, own_name="?", port=7001)] == [Role.REPLICA]


@pytest.mark.parametrize("mark", [PORT, VARIABLES, {"command": ["pydrm"], "args": ["run"]}])
def test_sidecar_is_not_taken_for_the_replica(mark: dict[str, Any]):
    pod = judged(item("orders", mark, hash="7b9c"))

    assert (pod.is_marked, pod.has_started, pod.is_running) == (True, False, False)


@pytest.mark.parametrize(("own", "is_marked"), [(PORT | UVICORN, False), (UVICORN, True)])
def test_running_pod_counts_as_unmarked_only_if_the_own_pod_is_marked(own: dict[str, Any], *, is_marked: bool):
    other = item("orders", UVICORN, hash="7b9c")
    other["status"]["containerStatuses"][0]["state"] = {"running": {}}

    assert judged(other, own=own).is_marked == is_marked


@pytest.mark.parametrize(
    ("container", "policy", "may_hide_state"),
    [(CELERY | SCRATCH, "Always", True), (CELERY | SCRATCH, "Never", False), (CELERY | VARIABLES, "Always", False)],
)
def test_stopped_container_needs_a_volume_and_a_restart(container: Any, policy: str, *, may_hide_state: bool):
    assert judged(item("other", container, restartPolicy=policy)).may_hide_state == may_hide_state
