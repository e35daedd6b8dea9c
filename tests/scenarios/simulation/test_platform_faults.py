"""Each fault of the simulated platform for identical replicas has its effect."""

import pytest

from pydrm import Resource
from pydrm.engine.discovery.pods import PodListFailed
from pydrm.testing.simulation.kubernetes import GRACE_S, SimulatedKubernetes
from pydrm.testing.simulation.pod_templates import JOB
from tests.scenarios.simulation.observing import dial, outcome


@pytest.fixture
def pods():
    """The pods p1 and p2, which the platform restarts but doesn't replace."""
    with SimulatedKubernetes(1, replicas=None) as cluster:
        cluster.start_pod()
        cluster.start_pod()
        cluster.run(2.0)
        yield cluster


def listed(pods):
    return sorted(pod.name for pod in outcome(pods, "p1", pods.nodes["p1"].host.list_pods()))


@pytest.mark.parametrize(
    ("fault", "duration", "response"), [("switch_off", "seconds", "silent"), ("restart", "after_s", "refused")]
)
def test_pod_is_down_for_a_while(pods, fault, duration, response):
    getattr(pods, fault)("p2", **{duration: 3.0})

    pods.run(2.5)
    assert dial(pods, "p1", "p2") == response
    pods.run(1.0)
    assert dial(pods, "p1", "p2") == "accepted"


@pytest.mark.parametrize("keeps", [True, False])
def test_restart_may_lose_the_directory(pods, keeps):
    pods.restart("p2", keeps_directory=keeps)

    assert bool(pods.nodes["p2"].host.disk.back_up()) == keeps


@pytest.mark.parametrize(("fault", "left"), [("delete", ["p1"]), ("stop", ["p1"]), ("interrupt", ["p1", "p2"])])
def test_process_ends_with_or_without_its_pod(pods, fault, left):
    getattr(pods, fault)("p2")
    pods.run(5.0)

    assert any(line.endswith("p2 is down") for line in pods.trace)
    assert pods.running() == listed(pods) == left


def test_force_deleted_pod_runs_unlisted_for_its_grace_period(pods):
    pods.force_delete("p2")

    assert listed(pods) == ["p1"]
    assert dial(pods, "p1", "p2") == "accepted"
    pods.run(GRACE_S)
    assert pods.running() == ["p1"]


def test_isolated_pod_is_also_cut_off_from_later_pods(pods):
    pods.isolate_pods(["p2"])
    pods.start_pod()

    assert [dial(pods, "p1", "p2"), dial(pods, "p3", "p2"), dial(pods, "p3", "p1")] == ["silent", "silent", "accepted"]
    pods.heal()
    assert dial(pods, "p3", "p2") == "accepted"


def test_reboot_gives_the_former_address_to_a_stranger(pods):
    former = pods._ip("p2")

    pods.reboot(["p2"])

    assert [dial(pods, "p1", former), dial(pods, "p1", "p2")] == ["accepted", "silent"]
    pods.run(3.5)
    assert dial(pods, "p1", "p2") == "accepted"


@pytest.mark.parametrize(("is_silent", "response"), [(False, "refused"), (True, "silent")])
def test_foreign_pod_is_listed_but_runs_no_replica(pods, is_silent, response):
    name = pods.start_foreign_pod(JOB, is_silent=is_silent)

    assert name in listed(pods)
    assert dial(pods, "p1", pods.reports[name].ip) == response
    pods.finish(name)
    assert name not in listed(pods)


def test_mesh_accepts_connections_to_a_dead_process(pods):
    pods.use_mesh()
    pods.kill("p2")

    assert dial(pods, "p1", "p2") == "accepted"


def test_relabel_hides_the_old_pods_from_dns(pods):
    assert len(pods.listed("p1")) == 2

    pods.relabel(track="next")

    assert pods.listed("p1") == []


def test_stale_dns_keeps_a_deleted_pod(pods):
    before = pods.listed("p1")

    pods.dns_ttl_s = 1.0
    pods.delete("p2")

    assert pods.listed("p1") == before
    pods.run(1.1)
    assert pods.listed("p1") == before[:1]


@pytest.mark.parametrize(
    ("fault", "value", "error"),
    [("api_failures", 1.0, PodListFailed), ("unreported", {"p1"}, PodListFailed), ("api_delay_s", 1000, TimeoutError)],
)
def test_pod_list_fails(pods, fault, value, error):
    setattr(pods, fault, value)

    with pytest.raises(error):
        listed(pods)


def test_roll_out_replaces_every_pod(pods):
    pods.replicas = 2
    pods.settle()

    pods.roll_out(surge=1)
    pods.settle()

    assert pods.running() == ["p3", "p4"]


def test_crashing_resource_kills_its_holder(pods):
    pods.settle()
    pods.add(Resource("r1", kind="held"), via="p1")
    pods.settle()
    [connection] = pods.third_party.holders("r1")

    pods.crashing["r1"] = 0
    pods.run(0.2)

    assert not connection.host.alive
