"""Identical replicas where they meet other features, and operators' commands at unlucky moments."""

import logging

import pytest
from msgspec.structs import replace

from pydrm import ClusterRefused, Founded, Resource, Unavailable
from pydrm.agent.leader.rebalancing import RebalanceWatch
from pydrm.core.state.records.settings import Voter
from pydrm.engine.discovery import bootstrap, discovery
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ReplicaStatus
from pydrm.manager.lifecycle.node import PROGRESS_S
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.scenarios.simulation.fast_takeover import RESOURCES, filled, held
from tests.scenarios.simulation.replicas import (
    followers,
    formed,
    outcome,
    spares,
    start_ready,
    status,
    stop_all,
    unformed,
    until,
)


def test_an_event_that_is_published_before_init_does_not_keep_the_tokens_low():
    cluster = unformed(3)
    cluster._send("p1", "publish", lambda manager: manager.publish("started", "", event_id="first"))
    cluster.run(0.1)

    outcome(cluster, lambda: cluster.init(via="p1"))
    until(cluster, lambda: "first" in cluster.nodes["p1"].state.event_store.published)
    cluster.add(Resource("r", kind="held"), via="p1")
    until(cluster, cluster.third_party.held)

    assert cluster.third_party.held()["r"][0].token > 1_700_000_000 * 10**6


def test_interrupted_init_is_not_completed_with_other_voters(monkeypatch: pytest.MonkeyPatch):
    """Both sets of voters would have quorum, under one cluster id."""
    cluster = unformed(3)
    request, coordinator = discovery.Discovery.request, cluster.nodes["p1"]._replica.discovery

    async def loses_commits(self, address, spec, *, commit):
        is_lost = commit and address != spec.voters[0].address
        return "no response" if is_lost else await request(self, address, spec, commit=commit)

    with monkeypatch.context() as patch:
        patch.setattr(discovery.Discovery, "request", loses_commits)
        patch.setattr(coordinator, "_config", replace(coordinator._config, voters_wanted=1))
        outcome(cluster, lambda: cluster.init(via="p1"))

    assert isinstance(outcome(cluster, lambda: cluster.init(via="p2")), ClusterRefused)
    until(cluster, lambda: not any(map(cluster.unready, cluster.nodes)))
    assert cluster.verify() == []


def test_init_does_not_replace_a_cluster_that_is_only_electing_a_leader():
    cluster = formed(3)
    cluster.partition(["p1"], ["p2"], ["p3"])
    cluster.run(2.5)
    new = cluster.start_pod()
    cluster.run(0.5)

    rejection = outcome(cluster, lambda: cluster.init(via=new, replicas=1, replaces=cluster.cluster_ids[0]))

    assert "a quorum of the voters" in str(rejection)
    assert len(cluster.cluster_ids) == 1


def test_a_voter_whose_exit_is_proven_is_replaced_at_once():
    cluster = filled(SimulatedReplicas(1, replicas=4, fast_takeover=True), after_s=15.0)
    cluster.replicas, cluster.operates = None, False
    (spare,), (first, second) = spares(cluster), followers(cluster)

    cluster.kill(first)
    cluster.run(2.0)
    assert spare in cluster.voting()
    assert held(cluster) == RESOURCES
    cluster.run(6.0)  # the resources that moved are no longer new, and so not suspected
    cluster.kill(second)
    cluster.run(1.0)
    assert held(cluster) < RESOURCES
    cluster.run(2.0)

    # Without a spare, the second one keeps its vote, and its resources wait for the lease.
    assert (held(cluster), second in cluster.voting(), cluster.verify()) == (RESOURCES, True, [])


def test_the_plan_knows_that_a_stopping_voter_gives_up_its_vote():
    cluster = formed(3)
    manager = cluster.nodes["p1"].manager
    for pod in ("p3", "p2"):
        assert manager.plan(without=status(cluster, pod)["node"])["problems"] == []
        stop_all(cluster, [pod])

    assert "state would be lost" in manager.plan(without=status(cluster, "p1")["node"])["problems"][0]


def test_a_recovery_continues_with_the_log_of_a_worker(monkeypatch: pytest.MonkeyPatch):
    cluster = formed(3)
    addressing = cluster._addressing
    with monkeypatch.context() as patch:
        patch.setattr(cluster, "_addressing", lambda name: addressing(name) | {"role": "worker"})
        (worker,) = start_ready(cluster, 1)
    behind = followers(cluster)[0]
    cluster.partition([behind], [name for name in cluster.nodes if name != behind])
    cluster.add(Resource("late", kind="held"), via=worker)
    cluster.run(0.5)
    for name in {*cluster.voting()} - {behind}:
        cluster.power_cut(name)
    cluster.run(4.0)
    cluster.heal()

    outcome(cluster, lambda: cluster.recover(via=behind))
    until(cluster, lambda: "late" in cluster.third_party.held())

    new = start_ready(cluster, 2)
    assert sorted(cluster.voting()) == [worker, *new]
    stop_all(cluster, [worker])
    assert (sorted(cluster.voting()), cluster.verify()) == (new, [])


def test_a_survivor_that_has_begun_to_stop_does_not_take_over(monkeypatch: pytest.MonkeyPatch):
    """It would exit with the state, and the other survivors because they are replaced."""
    cluster = formed(5)
    for name in cluster.voting():
        cluster.kill(name)
    cluster.run(2.0)
    request, survivors = discovery.Discovery.request, list(cluster.nodes)

    async def stops_first(self, address, spec, *, commit):
        cluster.nodes[spec.voters[0].name.partition("-")[0]]._replica.hand_over_vote()
        return await request(self, address, spec, commit=commit)

    with monkeypatch.context() as patch:
        patch.setattr(discovery.Discovery, "request", stops_first)
        assert "it is stopping" in str(outcome(cluster, lambda: cluster.recover(via=survivors[0])))
    cluster.run(bootstrap.PROMISE_S)

    assert (list(cluster.nodes), len(cluster.cluster_ids)) == (survivors, 1)
    assert isinstance(outcome(cluster, lambda: cluster.recover(via=survivors[0])), Founded)


def results_of(**replicas: dict) -> ProbeResults:
    found = {name: ReplicaStatus("orders", name, name, "voter", name, **fields) for name, fields in replicas.items()}
    return ProbeResults(tuple(found), found, {})


def test_recover_is_not_blocked_by_a_voter_change_that_only_a_spare_has_applied():
    """The leader died while it committed the removal of d. So b and c still need three votes out of four."""
    voters = tuple(Voter(name, name, name) for name in "abcd")
    before = {"cluster_id": "x", "voters": voters, "revision": 2}
    after = {"cluster_id": "x", "voters": voters[:3], "revision": 3}

    assert bootstrap.plan_recovery(results_of(b=before, c=before, spare=after))[0].replaces == ("x",)
    with pytest.raises(ClusterRefused, match="a quorum of the voters"):
        bootstrap.plan_recovery(results_of(b=before, c=after, spare=after))


def test_init_also_replaces_the_predecessors_of_the_cluster_that_it_discards():
    """A replica of the first one that returns from a partition would otherwise keep new replicas from joining."""
    probed = results_of(survivor={"cluster_id": "second", "replaces": ("first",)}, new={})

    spec, _ = bootstrap.plan_init(probed, replicas=1, voters=3, replaces="second")

    assert spec.replaces == ("second", "first")


@pytest.mark.parametrize("call", ["refresh", "pause"])
def test_a_request_before_init_says_how_to_form_the_cluster(call: str):
    cluster = unformed(1)

    error = outcome(cluster, lambda: cluster._command("p1", call, lambda drm: getattr(drm, call)("r", timeout=1)))

    assert isinstance(error, Unavailable)
    assert str(error).startswith("the cluster is not formed yet")
    assert "pydrm init" in str(error)


def test_a_spare_is_not_reported_as_a_voter_without_a_vote(caplog: pytest.LogCaptureFixture):
    cluster = formed(4)
    caplog.clear()

    cluster.run(2 * PROGRESS_S)

    assert [record.message for record in caplog.records if record.levelno >= logging.WARNING] == []
    assert [status(cluster, name)["problem"] for name in cluster.nodes] == [""] * 4


def test_the_simulator_does_not_call_unbalanced_replicas_settled(monkeypatch: pytest.MonkeyPatch):
    cluster = formed(3)
    monkeypatch.setattr(RebalanceWatch, "due", lambda *_: [])

    start_ready(cluster, 1)

    assert "unbalanced" in cluster._unsettled()


def test_an_upgrade_before_init_is_rejected_with_the_cause():
    cluster = unformed(1)

    error = outcome(cluster, lambda: cluster._command("p1", "upgrade", lambda drm: drm.finish_upgrade(timeout=1)))

    assert isinstance(error, ClusterRefused)
    assert str(error).startswith("the cluster is not formed yet")
