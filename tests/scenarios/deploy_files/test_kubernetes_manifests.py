"""
Quick checks for faults that only show in real pods.

tests/scenarios/platforms/test_kubernetes.py runs the manifests.
"""

import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.scenarios.deploy_files.printed import DEPLOY

MANIFESTS = sorted(DEPLOY.glob("kubernetes*.yaml"))
PODS = {
    f"{path.stem}:{document['metadata']['name']}": document["spec"]["template"]["spec"]
    for path in MANIFESTS
    for document in yaml.safe_load_all(path.read_text())
    if document["kind"] in ("Deployment", "StatefulSet")
}
WEB_PODS = {name: pod for name, pod in PODS.items() if "uvicorn" in pod["containers"][0]["command"]}

each_pod = pytest.mark.parametrize("pod", PODS.values(), ids=PODS)


@each_pod
def test_rollout_waits_for_readiness_and_a_lost_quorum_restarts_nothing(pod: dict[str, Any]) -> None:
    """/livez passes before a node has joined, and /readyz may fail for as long as the other voters are down."""
    [container] = pod["containers"]

    paths = [container[f"{probe}Probe"]["httpGet"]["path"] for probe in ("startup", "liveness", "readiness")]

    assert paths == ["/livez", "/livez", "/readyz"]


@each_pod
def test_slow_start_has_five_minutes(pod: dict[str, Any]) -> None:
    """Without a startup probe, the liveness probe kills a container that needs more than 20 to 30 s."""
    [container] = pod["containers"]
    probe = container["startupProbe"]

    assert probe["httpGet"] == container["livenessProbe"]["httpGet"]
    assert probe["periodSeconds"] * probe["failureThreshold"] >= 300


@pytest.mark.parametrize("pod", WEB_PODS.values(), ids=WEB_PODS)
def test_web_server_keeps_serving_until_the_service_has_dropped_it(pod: dict[str, Any]) -> None:
    """uvicorn closes its port at SIGTERM. The hook counts toward the grace period, and the handover needs 30 s."""
    [container] = pod["containers"]
    delay_s = container["lifecycle"]["preStop"]["sleep"]["seconds"]

    assert delay_s >= 5
    assert pod["terminationGracePeriodSeconds"] >= delay_s + 30


@each_pod
def test_image_has_the_tag_that_the_dockerfile_builds(pod: dict[str, Any]) -> None:
    """Kubernetes always pulls an image without a tag, or with `latest`, even if the machine has it."""
    [container] = pod["containers"]
    [built] = re.findall(r"docker build .*-t (\S+)", (DEPLOY / "Dockerfile").read_text())

    assert container["image"] == built
    assert built.partition(":")[2] not in ("", "latest")


@each_pod
def test_pod_meets_the_restricted_security_level(pod: dict[str, Any]) -> None:
    [container] = pod["containers"]

    assert pod["securityContext"]["runAsNonRoot"] is True
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }


@each_pod
def test_services_set_no_variables(pod: dict[str, Any]) -> None:
    assert pod["enableServiceLinks"] is False


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.stem)
def test_deploy_applies_edited_resources(path: Path) -> None:
    [data] = [one["data"] for one in yaml.safe_load_all(path.read_text()) if one["kind"] == "ConfigMap"]

    assert tomllib.loads(data["pydrm.toml"])["pydrm"]["apply_on_deploy"] is True
