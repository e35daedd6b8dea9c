"""Moves with `overlap`: what the judge allows, and when a holder without a connection releases the resource."""

import pytest

from pydrm import Resource
from pydrm.agent import reconcile
from pydrm.agent.reconcile import ActionType, Desired, HandleStage
from pydrm.agent.waiting_moves import WaitingMoves
from pydrm.testing.simulation.faults import live
from pydrm.testing.simulation.profiles import PROFILES
from tests.scenarios.simulation.build import TTL_S, holding


def changing(**fields):
    """Return a cluster and the assignment of its resource, whose new definition cannot connect."""
    cluster = holding(0)
    for version in (1, 2):
        cluster.add(Resource("r", kind="held", version=version, **fields), via="a")
        cluster.run(0.5)
        cluster.third_party_refuses()
    return cluster, cluster.nodes["a"].state.assignments["r", 0]


def connect(cluster, claim):
    cluster.third_party.make_connection(cluster.nodes[claim.node].host, "r", claim.token).accepted()


def test_judge_allows_two_connections_but_not_three():
    cluster, move = changing(overlap=True)

    connect(cluster, move.target)
    assert (len(cluster.third_party.holders("r")), cluster.verify()) == (2, [])

    connect(cluster, move.target)
    assert "r is held by" in cluster.verify()[0]


def test_judge_rejects_two_connections_of_one_holder():
    cluster, move = changing(overlap=True)

    connect(cluster, move.holder)

    assert "r is held by" in cluster.verify()[0]


def test_judge_rejects_a_connection_that_outlasts_the_move():
    cluster, move = changing(overlap=True)
    cluster.settle()
    assert cluster.verify() == []

    connect(cluster, move.holder)

    stale, twice, *_ = cluster.verify()
    assert f"opens r with token {move.holder.token} after" in stale and "r is held by" in twice


def test_holder_that_lost_its_connection_with_its_lease_releases_the_resource():
    """It cannot reopen the previous definition, so it would stay `open` without a connection."""
    cluster, _ = changing(overlap=True, give_up_after=0)

    cluster.partition(["a"], ["b"], ["c"])
    cluster.run(2 * TTL_S)
    cluster.heal()
    cluster.run(10.0)

    assert cluster.third_party.holders("r") == []
    assert [row["id"] for row in cluster.nodes["a"].manager.status()["failing"]["longest"]] == ["r"]


@pytest.mark.slow
def test_failed_holders_keep_invariants_when_they_release(monkeypatch):
    """Few runs have a holder that fails for 20 s during a move, so these release at their first failure."""
    results, original = set(), WaitingMoves.overlaps_in_vain

    def record(moves, handle):
        results.add(result := original(moves, handle))
        return result

    monkeypatch.setattr(WaitingMoves, "overlaps_in_vain", record)
    monkeypatch.setattr("pydrm.agent.waiting_moves.FAILING_S", 0.0)
    monkeypatch.setitem(PROFILES, "outbound", {**PROFILES["outbound"], "cut_outbound": 0.5, "update": 3.0})

    assert live(1, profile="outbound", seconds=12).violations == []
    assert True in results


@pytest.mark.slow
def test_release_before_the_close_is_found(monkeypatch):
    monkeypatch.setitem(reconcile._TABLE, (Desired.RELEASE, HandleStage.LIVE), ActionType.RELEASE)
    monkeypatch.setitem(reconcile._TABLE, (None, HandleStage.LIVE), None)

    assert any("is held by" in one for one in live(1, profile="outbound", fields={"overlap": True}).violations)


@pytest.mark.slow
@pytest.mark.parametrize("is_own_handler", [False, True])
def test_profile_sets_overlap_except_for_an_apps_own_handler(is_own_handler, monkeypatch):
    seen = set()
    monkeypatch.setattr(
        "pydrm.testing.simulation.SimulatedCluster.add", lambda _, one, **options: seen.add(one.overlap)
    )

    live(1, profile="outbound", seconds=4, set_up=(lambda drm, host: None) if is_own_handler else None)

    assert seen == ({False} if is_own_handler else {False, True})
