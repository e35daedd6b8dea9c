"""Identical replicas with `pod_selector`. Where safety depends on a rule, the scenario also runs without that rule."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from msgspec.structs import replace

from pydrm.core.state.records.resource import Resource
from pydrm.engine.discovery import auto_founding, founding
from pydrm.engine.discovery.auto_founding import AutoFounding
from pydrm.engine.discovery.pods import Pod
from pydrm.manager.views.history import history_of
from pydrm.results import Founded
from pydrm.testing.simulation.kubernetes import GRACE_S, SimulatedKubernetes

LONGER_THAN_GRACE_S = GRACE_S + 12


@pytest.fixture
def cluster() -> Iterator[SimulatedKubernetes]:
    """Three pods that have formed their cluster and hold one resource."""
    with SimulatedKubernetes(1) as cluster:
        cluster.third_party.quiet = True
        cluster.settle()
        cluster.add(Resource("r1", kind="held"), via="p1")
        cluster.run(3)
        assert cluster.third_party.held().keys() == {"r1"}
        yield cluster


def run_until(cluster: SimulatedKubernetes, condition: Callable[[], object]) -> None:
    end = cluster.scheduler.now + 90
    while not condition():
        assert cluster.scheduler.now < end, {name: problem(cluster, name) for name in cluster.running()}
        cluster.run(0.1)


def problem(cluster: SimulatedKubernetes, name: str) -> str:
    node = cluster.nodes[name]._node
    return node.engine.status().problem if node is not None else ""


def foundings(cluster: SimulatedKubernetes) -> list[str]:
    """Let the cluster settle without a violation, and return the history entries about the whole cluster."""
    cluster.settle()
    cluster.run(6)
    assert cluster.verify() == []
    return [entry["happened"] for entry in history_of(next(iter(cluster._states()))) if not entry["id"]]


def has_two_clusters(cluster: SimulatedKubernetes) -> bool:
    return any("two clusters" in violation for violation in cluster.verify())


def test_lost_majority_is_recovered_despite_pods_that_never_started(cluster: SimulatedKubernetes):
    cluster.network.give_address("unused", "127.0.2.99")
    cluster.reports |= {"pulling": Pod("pulling", "1", ("127.0.2.99",)), "creating": Pod("creating", "2")}
    cluster.unreported |= {"pulling", "creating"}

    cluster.delete("p1")
    cluster.delete("p2")
    # The survivor has only its directory.
    cluster.restart("p3")
    run_until(cluster, lambda: len(cluster.cluster_ids) == 2)

    assert foundings(cluster) == ["formed", "recovered"]
    assert cluster.third_party.held().keys() == {"r1"}


def test_cluster_with_quorum_does_not_need_the_api(cluster: SimulatedKubernetes):
    requests = cluster.api_requests
    cluster.run(12)
    assert cluster.api_requests == requests

    cluster.api_failures = 1.0
    cluster.restart("p1")
    cluster.delete("p2")
    run_until(cluster, lambda: len(cluster.nodes) == 3 and not any(map(cluster.unready, cluster.nodes)))

    assert foundings(cluster) == ["formed"]


def test_restarted_replicas_wait_for_the_pod_list_and_back_off(cluster: SimulatedKubernetes):
    cluster.api_failures, requests = 1.0, cluster.api_requests
    for name in cluster.running():
        cluster.restart(name)
    cluster.run(40)

    assert cluster.third_party.held() == {}
    assert "cannot list the pods: HTTP 429" in problem(cluster, "p1")
    assert cluster.api_requests - requests <= 3 * 7
    assert foundings(cluster) == ["formed"]


@pytest.mark.parametrize("has_rule", [True, False])
def test_silent_pods_block(cluster: SimulatedKubernetes, monkeypatch: pytest.MonkeyPatch, *, has_rule: bool):
    if not has_rule:
        monkeypatch.setattr(auto_founding, "expected", lambda pods, *_: [pod for pod in pods if pod.name == "p3"])

    cluster.isolate_pods(["p1", "p2"])
    cluster.unreported |= {"p1", "p2"}
    cluster.run(LONGER_THAN_GRACE_S)

    assert has_two_clusters(cluster) != has_rule
    if has_rule:
        assert "waiting for pod p1, p2 (no response)" in problem(cluster, "p3")
        assert foundings(cluster) == ["formed"]


@pytest.mark.parametrize("has_rule", [True, False])
def test_force_deleted_pods_get_their_grace_period(
    cluster: SimulatedKubernetes, monkeypatch: pytest.MonkeyPatch, *, has_rule: bool
):
    if not has_rule:
        note = AutoFounding._note_departures
        without_grace = lambda self, pods: note(self, [replace(pod, grace_s=0) for pod in pods])  # noqa: E731
        monkeypatch.setattr(AutoFounding, "_note_departures", without_grace)

    cluster.isolate_pods(cluster.running())
    for name in cluster.running():
        cluster.force_delete(name)
    run_until(cluster, lambda: len(cluster.cluster_ids) == 2)
    cluster.run(2)

    assert has_two_clusters(cluster) != has_rule


@pytest.mark.parametrize("has_rule", [True, False])
def test_late_list_is_checked_again(cluster: SimulatedKubernetes, monkeypatch: pytest.MonkeyPatch, *, has_rule: bool):
    """Only the list that is requested after the promises shows the pods of the running cluster."""
    if not has_rule:
        monkeypatch.setattr(auto_founding, "_identities", lambda pods: set())
    cluster.replicas = None
    new = cluster.start_pod()
    cluster.isolate_pods([new])
    cluster.run(0.5)
    discovery = cluster.nodes[new]._replica.discovery

    async def list_pods() -> list[Pod]:
        return [pod for pod in cluster.reports.values() if pod.name == new or discovery._promise()]

    discovery.auto._list_pods = list_pods
    cluster.run(LONGER_THAN_GRACE_S)

    assert has_two_clusters(cluster) != has_rule


@pytest.mark.parametrize("has_rule", [True, False])
def test_unreported_pod_does_not_join(cluster: SimulatedKubernetes, monkeypatch: pytest.MonkeyPatch, *, has_rule: bool):
    """Otherwise it would inherit the cluster, and the list would show it as never started."""
    if not has_rule:
        monkeypatch.setattr(AutoFounding, "may_join", property(lambda _: True, lambda *_: None), raising=False)
    cluster.replicas = None
    hidden = cluster.start_pod()
    cluster.unreported.add(hidden)
    cluster.run(5)
    for name in ("p1", "p2", "p3"):
        cluster.stop(name)
    run_until(cluster, lambda: cluster.reports.keys() == {hidden})

    cluster.isolate_pods([hidden])
    cluster.start_pod()
    run_until(cluster, lambda: len(cluster.cluster_ids) == 2)
    cluster.run(2)

    assert has_two_clusters(cluster) != has_rule


@pytest.mark.parametrize("has_rule", [True, False])
def test_crashed_pod_with_the_only_state_is_awaited(
    cluster: SimulatedKubernetes, monkeypatch: pytest.MonkeyPatch, *, has_rule: bool
):
    if not has_rule:
        monkeypatch.setattr(auto_founding, "expected", lambda pods, *_: [pod for pod in pods if pod.is_running])

    cluster.delete("p1")
    cluster.delete("p2")
    cluster.restart("p3", after_s=LONGER_THAN_GRACE_S + 1)
    cluster.run(LONGER_THAN_GRACE_S)

    assert any("p3 had the state" in violation for violation in cluster.verify()) != has_rule
    if has_rule:
        assert "pod p3, whose container has exited" in problem(cluster, "p4")
        assert foundings(cluster) == ["formed", "recovered"]


def test_recover_from_the_status_ends_the_wait_for_crashed_pods(cluster: SimulatedKubernetes):
    for name in ("p1", "p2"):
        cluster.restart(name, after_s=25)
    run_until(cluster, lambda: problem(cluster, "p3").endswith("run `pydrm recover --force-new-cluster`"))

    cluster.recover(via="p3")
    cluster.run(10)

    assert [type(outcome) for outcome in cluster.outcomes] == [Founded]
    assert cluster.third_party.held().keys() == {"r1"}
    assert foundings(cluster) == ["formed", "recovered"]


def test_old_directories_do_not_return_while_stale_dns_hides_the_new_cluster(cluster: SimulatedKubernetes):
    cluster.replicas, cluster.dns_ttl_s = None, 1000.0
    for name in cluster.running():
        cluster.listed(name)
        cluster.restart(name, after_s=15)
    new = cluster.start_pod()
    run_until(cluster, lambda: problem(cluster, new).endswith("run `pydrm init --replicas 1`"))
    cluster.init(via=new, replicas=1)
    cluster.run(1)

    cluster.isolate_pods([new])
    cluster.run(25)

    assert [type(outcome) for outcome in cluster.outcomes] == [Founded]
    assert f"waiting for pod {new} (no response)" in problem(cluster, "p1")
    assert not has_two_clusters(cluster)
    cluster.heal()
    run_until(cluster, lambda: not any(map(cluster.unready, cluster.nodes)))
    assert {cluster.cluster_id(name) for name in cluster.nodes} == {cluster.cluster_ids[-1]}


def test_interrupted_founding_starts_again(monkeypatch: pytest.MonkeyPatch):
    async def interrupted(via, charter, addresses, former):
        monkeypatch.undo()
        await founding.commit(via, charter, addresses[:1], former)

    monkeypatch.setattr(founding, "commit", interrupted)
    with SimulatedKubernetes(1) as cluster:
        assert foundings(cluster) == ["formed"]
        assert len(cluster.cluster_ids) == 2
