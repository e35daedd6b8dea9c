"""Identical replicas where they meet other features, and operators' commands at unlucky moments."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from pydrm import ClusterRefused, Resource
from pydrm.engine.discovery import discovery
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.simulation.test_fast_takeover import RESOURCES, filled, held
from tests.simulation.test_replicas import followers, formed, outcome, spares, status, stop_all, unformed, until


def test_an_event_that_is_published_before_init_does_not_keep_the_tokens_low():
    cluster = unformed(3)
    cluster._send("p1", "publish", lambda manager: manager.publish("started", "", event_id="first"))
    cluster.run(0.1)

    outcome(cluster, lambda: cluster.init(via="p1"))
    until(cluster, lambda: "first" in cluster.nodes["p1"].state.ledger.published)
    cluster.add(Resource("r", kind="held"), via="p1")
    until(cluster, cluster.third_party.held)

    assert cluster.third_party.held()["r"][0].token > 1_700_000_000 * 10**6


def test_an_interrupted_init_is_not_completed_with_other_voters(monkeypatch: pytest.MonkeyPatch):
    """Both sets of voters would have quorum, under one cluster id."""
    cluster = unformed(3)
    request, coordinator = discovery.Discovery.request, cluster.nodes["p1"]._replica.discovery

    async def loses_commits(self, address, charter, *, commit):
        is_lost = commit and address != charter.voters[0].address
        return "no response" if is_lost else await request(self, address, charter, commit=commit)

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

    refusal = outcome(cluster, lambda: cluster.init(via=new, replicas=1, replaces=cluster.cluster_ids[0]))

    assert "a quorum of the voters" in str(refusal)
    assert len(cluster.cluster_ids) == 1


def test_a_voter_whose_exit_is_proven_is_replaced_at_once():
    cluster = filled(SimulatedReplicas(1, replicas=4, fast_takeover=True), after_s=15.0)
    cluster.replicas, cluster.operates = None, False
    (spare,), (first, second) = spares(cluster), followers(cluster)

    cluster.kill(first)
    cluster.run(2.0)
    assert spare in cluster.voting()
    cluster.kill(second)
    cluster.run(2.0)

    # Without a spare, the second one keeps its vote.
    assert (held(cluster), second in cluster.voting(), cluster.verify()) == (RESOURCES, True, [])


def test_the_plan_knows_that_a_stopping_voter_gives_up_its_vote():
    cluster = formed(3)
    manager = cluster.nodes["p1"].manager
    for pod in ("p3", "p2"):
        assert manager.plan(without=status(cluster, pod)["node"])["problems"] == []
        stop_all(cluster, [pod])

    assert "state would be lost" in manager.plan(without=status(cluster, "p1")["node"])["problems"][0]
