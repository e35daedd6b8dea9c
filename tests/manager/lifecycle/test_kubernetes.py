"""The pod list client, against a fake API server. tests/scenarios/kubernetes uses the real one."""

import asyncio
import base64
import json
import socket
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from pydrm.config.config import Config
from pydrm.engine.discovery.pods import Pod, PodListFailed, Role
from pydrm.manager.lifecycle import kubernetes
from tests.handlers.self_signed import SelfSigned

SELECTOR = "app=orders,tier in (web, node)"
RUNNING, WAITING, EXITED = {"running": {}}, {"waiting": {}}, {"terminated": {"exitCode": 1}}


class Api:
    def __init__(self, directory: Path) -> None:
        self.account = directory / "account"
        self.certificate = SelfSigned(self.account)
        (self.account / "ca.crt").write_bytes(self.certificate.certificate.read_bytes())
        (self.account / "namespace").write_text("shop")
        (self.account / "token").write_text("first-token\n")
        self.config = Config.load(cluster="c", discover="c:7001", data_dir=directory, pod_selector=SELECTOR)
        self.requests: list[web.Request] = []

    def list(self, *responses: web.Response | None, host: str = "127.0.0.1") -> list[Pod]:
        """Return the client's result, if the server sends *responses* in turn, and then empty pages. None: it hangs."""
        left = list(responses)

        async def respond(request: web.Request) -> web.Response:
            self.requests.append(request)
            response = left.pop(0) if left else page()
            return await asyncio.Future() if response is None else response

        async def run() -> list[Pod]:
            runner = web.ServerRunner(web.Server(respond, handler_cancellation=True))
            await runner.setup()
            try:
                await web.TCPSite(runner, host, 0, ssl_context=self.certificate.context()).start()
                environ = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": str(runner.addresses[0][1])}
                environ["HOSTNAME"] = "host"
                return await kubernetes.list_pods(self.config, environ)
            finally:
                await runner.cleanup()

        return asyncio.run(run())


@pytest.fixture
def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Api:
    api = Api(tmp_path)
    monkeypatch.setattr(kubernetes, "SERVICE_ACCOUNT", api.account)
    monkeypatch.setattr(kubernetes, "TIMEOUT_S", 60.0)
    return api


def item(name: str, *statuses: dict[str, Any], node: str = "n1", phase: str = "Running") -> dict[str, Any]:
    containers = [{"name": "web", "ports": [{"containerPort": 7001}]}, {"name": "sidecar"}]
    return {
        "metadata": {"name": name, "uid": f"uid-{name}"},
        "spec": {"nodeName": node, "containers": containers, "terminationGracePeriodSeconds": 35},
        "status": {"phase": phase, "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}], "containerStatuses": statuses},
    }


def page(*items: dict[str, Any], next: str = "") -> web.Response:
    metadata = {"resourceVersion": "42"} | ({"continue": next} if next else {})
    return web.json_response({"kind": "PodList", "metadata": metadata, "items": items})


def failure(status: int, message: str, **headers: str) -> web.Response:
    return web.json_response({"kind": "Status", "message": message}, status=status, headers=headers)


def test_all_pages_are_read_at_the_latest_version(api: Api):
    pods = api.list(page(item("a"), next="x+y="), page(next="z"), page(item("b", {"name": "web", "state": RUNNING})))

    ips = ("10.0.0.1", "fd00::1")
    assert [(pod.uid, pod.ips, pod.has_started, pod.is_running, pod.grace_s) for pod in pods] == [
        ("uid-a", ips, False, False, 35),
        ("uid-b", ips, True, True, 35),
    ]
    assert {request.path for request in api.requests} == {"/api/v1/namespaces/shop/pods"}
    query = {"labelSelector": SELECTOR, "limit": "100"}
    queries = [dict(one.query) for one in api.requests]
    assert queries[:3] == [query, query | {"continue": "x+y="}, query | {"continue": "z"}]


def test_other_pods_are_read_at_the_same_version(api: Api):
    pods = api.list(page(item("a")), page(item("a"), next="x"), page(item("b")))

    assert [(pod.name, pod.role) for pod in pods] == [("a", Role.REPLICA), ("b", Role.SIMILAR)]
    query = {"fieldSelector": "status.phase!=Succeeded,status.phase!=Failed", "limit": "100"}
    exact = {"resourceVersion": "42", "resourceVersionMatch": "Exact"}
    assert [dict(one.query) for one in api.requests[1:]] == [query | exact, query | {"continue": "x"}]


@pytest.mark.parametrize(
    ("claims", "own"),
    [({"kubernetes.io": {"pod": {"name": "bound"}}}, "bound"), ({"sub": "legacy"}, "host"), ([], "host")],
)
def test_own_pod_is_named_by_the_token_or_the_host_name(api: Api, claims: object, own: str):
    payload = base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip("=")
    (api.account / "token").write_text(f"header.{payload}.signature")

    pods = api.list(page(), page(item("bound"), item("host")))

    assert [pod.name for pod in pods if pod.role is Role.REPLICA] == [own]


def test_expired_page_fails_the_whole_list(api: Api):
    with pytest.raises(PodListFailed, match="HTTP 410: too old"):
        api.list(page(item("a"), next="x"), failure(410, "too old"))


def test_unscheduled_and_finished_pods_are_omitted(api: Api):
    phases = [item(phase, phase=phase) for phase in ("Pending", "Running", "Succeeded", "Failed", "Unknown")]

    pods = api.list(page(item("unscheduled", node="", phase="Pending"), *phases))

    assert [pod.name for pod in pods] == ["Pending", "Running", "Unknown"]


@pytest.mark.parametrize(
    ("status", "has_started"),
    [
        ({"state": WAITING, "lastState": {}, "restartCount": 0}, False),
        ({"state": EXITED}, True),
        ({"state": WAITING, "lastState": EXITED}, True),
        ({"state": WAITING, "restartCount": 2}, True),
    ],
)
def test_running_sidecar_does_not_count(api: Api, status: dict[str, Any], *, has_started: bool):
    [pod] = api.list(page(item("a", {"name": "web", **status}, {"name": "sidecar", "state": RUNNING})))

    assert (pod.has_started, pod.is_running) == (has_started, False)


def test_every_container_counts_if_none_declares_the_port(api: Api):
    native = item("a", {"name": "web", "state": WAITING})
    native["spec"] |= {"containers": [{"name": "web"}], "initContainers": [{"name": "x", "restartPolicy": "Always"}]}
    native["status"]["initContainerStatuses"] = [{"name": "x", "state": RUNNING}]

    [pod] = api.list(page(native))

    assert pod.is_running


def test_rotated_token_is_used(api: Api):
    api.list(page())
    (api.account / "token").write_text("second-token")
    api.list(page())

    assert [one.headers["Authorization"] for one in api.requests[::2]] == ["Bearer first-token", "Bearer second-token"]


def test_api_server_at_an_ipv6_address(api: Api):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6 on loopback")

    assert [pod.name for pod in api.list(page(item("a")), host="::1")] == ["a"]


def test_forbidden_names_the_missing_permission(api: Api):
    with pytest.raises(PodListFailed, match=r"403: pods is forbidden.*`list` on `pods` in namespace shop"):
        api.list(failure(403, "pods is forbidden"))


def test_rate_limit_reports_the_requested_delay(api: Api):
    with pytest.raises(PodListFailed, match="HTTP 429") as error:
        api.list(web.Response(status=429, text="Too many requests", headers={"Retry-After": "8"}))

    assert error.value.retry_s == 8


@pytest.mark.parametrize("body", ["<html>", "{}", '{"metadata": {}}', '{"metadata": {}, "items": [{}]}'])
def test_other_response_is_not_an_empty_list(api: Api, body: str):
    with pytest.raises(PodListFailed, match="not a list of pods"):
        api.list(web.Response(text=body))


def test_timeout(api: Api, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(kubernetes, "TIMEOUT_S", 0.2)

    with pytest.raises(PodListFailed, match="no response within"):
        api.list(None)


def test_token_is_not_sent_to_an_untrusted_server(api: Api, tmp_path: Path):
    api.certificate = SelfSigned(tmp_path / "other")

    with pytest.raises(PodListFailed, match="CERTIFICATE_VERIFY_FAILED") as error:
        api.list(page())

    assert "tls_ca" not in str(error.value)
    assert api.requests == []


def test_missing_credentials_are_explained(api: Api):
    assert kubernetes.PodLister(api.config, {}).namespace == "shop"
    (api.account / "token").unlink()

    assert kubernetes.PodLister(api.config, {}).namespace == ""
    with pytest.raises(PodListFailed, match="automountServiceAccountToken"):
        api.list()
    with pytest.raises(PodListFailed, match="Outside Kubernetes"):
        asyncio.run(kubernetes.list_pods(api.config, {}))

    (api.account / "token").write_text("mounted")
    assert api.list() == []
