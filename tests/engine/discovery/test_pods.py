"""The decision whether replicas may create a cluster by themselves. tests/scenarios/simulation covers the timing."""

from collections.abc import Collection

import pytest
from msgspec.structs import replace

from pydrm.engine.discovery.pods import DiscardState, Found, Pod, Port, Role, Wait, decide, expected, replica_workloads
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ReplicaStatus
from tests.engine.discovery.pods import at, member, new, pod


def step(pods: list[Pod], *replicas: ReplicaStatus, refusing: Collection[str] = ()) -> Wait | DiscardState | Found:
    """Return the decision of replica 1."""
    pods = expected([replace(one, port=Port.REFUSED) if one.address(at(1)) in refusing else one for one in pods], at(1))
    listed, found = tuple(one.address(at(1)) for one in pods), {one.address: one for one in replicas}
    probed = ProbeResults(listed, found, {address: "no response" for address in listed if address not in ("", *found)})
    return decide(pods, probed, at(1), voters=3)


def why(result: object) -> str:
    assert isinstance(result, Wait), result
    return result.why


def test_new_replicas_form_an_empty_cluster():
    result = step([pod(1), pod(2)], new(1), new(2))

    assert isinstance(result, Found)
    assert (result.spec.recovers, result.first) == (False, [at(1), at(2)])


def test_survivor_with_the_longest_log_recovers():
    result = step([pod(1), pod(2), pod(3)], member(1, log_end=(2, 50)), member(2, log_end=(2, 60)), new(3))

    assert isinstance(result, Found)
    assert (result.spec.replaces, result.first, result.others, result.new) == (("old",), [at(2)], [at(1)], [at(3)])


@pytest.mark.parametrize("silent", [pod(2), pod(2, is_running=False), pod(2, has_started=False, is_running=False)])
def test_pod_that_neither_responds_nor_refuses_blocks(silent: Pod):
    assert "pod p2 (no response)" in why(step([pod(1), silent], member(1)))


def test_started_pod_without_an_address_blocks():
    assert "pod p2 (its address is unknown)" in why(step([pod(1), Pod("p2", "uid2", has_started=True)], new(1)))


def test_one_replica_does_not_respond_for_two_pods():
    stale = Pod("stale", "uid", pod(2).ips, has_started=True)

    assert "stale" in why(step([pod(1), pod(2), stale], new(1), new(2)))


@pytest.mark.parametrize(("me", "command"), [(new(1), "init --replicas 1"), (member(1), "recover --force-new-cluster")])
def test_crashed_pod_blocks_until_the_named_command(me: ReplicaStatus, command: str):
    text = why(step([pod(1), pod(2, is_running=False)], me, refusing=[at(2)]))

    assert "pod p2, whose container has exited" in text
    assert text.endswith(f"run `pydrm {command}`")


def test_pod_that_never_started_blocks_nothing():
    pods = [pod(1), pod(2, has_started=False, is_running=False), Pod("p3", "uid3")]

    assert isinstance(step(pods, new(1), refusing=[at(2)]), Found)


@pytest.mark.parametrize(("pods", "unlisted"), [([pod(1)], 2), ([pod(2)], 1)])
def test_replica_outside_the_list_blocks(pods: list[Pod], unlisted: int):
    assert f"{at(unlisted)} is not among the pods" in why(step(pods, new(1), new(2)))


@pytest.mark.parametrize(
    ("other", "reason"),
    [
        (member(2, has_quorum=True), "has quorum"),
        (member(2, voters=(1, 2, 9), revision=2), "a quorum of the voters"),
        (member(2, is_waiting=True), "is returning"),
        (member(2, stopping=True), "is stopping"),
        (member(2, cluster_id="other"), "several clusters"),
        (member(2, cluster_id="newer", replaces=("old",)), "is leaving"),
    ],
)
def test_no_recovery_while_the_cluster_may_heal_or_change(other: ReplicaStatus, reason: str):
    assert reason in why(step([pod(1), pod(2)], member(1), other))


def test_members_of_a_cluster_without_any_state_start_afresh():
    assert step([pod(1), pod(2)], member(1, revision=0), new(2)) == DiscardState()
    assert "r2, which belongs" in why(step([pod(1), pod(2)], new(1), member(2, revision=0)))


def test_address_has_the_port_and_family_of_this_replica():
    dual = Pod("p", "uid", ("10.0.0.2", "fd00::2"))

    assert dual.address("10.0.0.1:7001") == "10.0.0.2:7001"
    assert dual.address("[fd00::1]:7002") == "[fd00::2]:7002"
    assert pod(2).address("[fd00::1]:7002") == ""


@pytest.mark.parametrize(
    ("other", "blocks"),
    [
        (pod(2, role=Role.UNRELATED), False),
        (pod(2, role=Role.SIMILAR), False),
        (pod(2, role=Role.UNCERTAIN), True),
        (pod(2, role=Role.UNCERTAIN, port=Port.REFUSED), False),
        (pod(2, role=Role.UNCERTAIN, port=Port.CLOSED), False),
        (pod(2, role=Role.UNCERTAIN, port=Port.REFUSED, is_running=False, may_hide_state=True), True),
        (pod(2, port=Port.REFUSED), True),
        (pod(2, port=Port.CLOSED, has_started=False, is_running=False), True),
    ],
)
def test_pod_is_ignored_only_if_it_runs_no_replica(other: Pod, *, blocks: bool):
    assert isinstance(step([pod(1), other], new(1)), Wait) == blocks


@pytest.mark.parametrize("port", [Port.REFUSED, Port.CLOSED])
def test_running_replica_that_rejects_connections_is_never_given_up(port: Port):
    """Some network plugins enforce a policy by refusing connections, and the replica behind it may have quorum."""
    rejecting = pod(2, port=port)

    assert not rejecting.may_be_skipped
    assert "pydrm" not in why(step([pod(1), rejecting, pod(3, is_running=False, port=port)], new(1)))


def workloads(pods: list[Pod], *replicas: ReplicaStatus) -> set[str]:
    return replica_workloads(pods, ProbeResults((), {one.address: one for one in replicas}, {}), at(1))


def test_workload_counts_once_a_pod_has_responded():
    pods = [pod(1), pod(2, role=Role.UNRELATED), pod(3, role=Role.SIMILAR), pod(4, role=Role.SIMILAR)]

    assert workloads(pods, new(1), new(2), member(3)) == {"w2", "w3"}


def test_workload_counts_if_a_member_knows_one_of_its_pods():
    pods = [pod(1), pod(2, role=Role.SIMILAR), pod(22, role=Role.SIMILAR)]

    assert workloads(pods, member(1, nodes=(("p2-0123abcd", at(9)),))) == {"w2"}


def test_member_does_not_count_the_workload_of_an_unrelated_cluster():
    pods = [pod(1), pod(2, role=Role.SIMILAR)]

    assert workloads(pods, member(1), member(2, cluster_id="other")) == set()
    assert workloads(pods, member(1), member(2, cluster_id="newer", replaces=("old",))) == {"w2"}


def test_worker_whose_address_has_passed_to_a_replica_does_not_count():
    pods = [pod(1), pod(2, role=Role.UNCERTAIN), pod(3)]

    assert workloads(pods, new(1), replace(new(2), node="p3-0123abcd")) == set()


def test_cluster_with_quorum_is_not_left_before_its_first_entry():
    result = step([pod(1), pod(2)], member(1, revision=0), member(2, revision=0, has_quorum=True))

    assert why(result) == "another replica has quorum"
