"""Probe rounds on which `init` and `recover` must create nothing, and a restarted replica must not return."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from pydrm.engine.discovery import bootstrap
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ClusterSpec, ReplicaStatus
from pydrm.errors import ClusterRefused
from tests.engine.discovery.test_pods import member, new
from tests.engine.loops import on_a_loop


def results_of(*replicas: ReplicaStatus) -> ProbeResults:
    found = {one.address: one for one in replicas}
    return ProbeResults(tuple(found), found, {})


def test_init_needs_a_replica_that_can_vote():
    workers = results_of(replace(new(1), role="worker"), replace(new(2), role="worker"))

    with pytest.raises(ClusterRefused, match="none can vote"):
        bootstrap.plan_init(workers, replicas=2, voters=3, replaces="")


@pytest.mark.parametrize(
    ("replicas", "message"),
    [
        ([member(1), member(2, cluster_id="other")], "several clusters"),
        ([new(1), new(2)], "no replica has the state of a cluster"),
        ([member(1, stopping=True), member(2, revision=0)], "no survivor of old can take over"),
    ],
)
def test_recovery_needs_one_cluster_with_a_usable_survivor(replicas: list[ReplicaStatus], message: str):
    with pytest.raises(ClusterRefused, match=message):
        bootstrap.plan_recovery(results_of(*replicas))


@on_a_loop
async def test_init_is_not_committed_after_slow_promises():
    """The first promise could expire before the commit arrives."""
    commits: list[bool] = []

    async def probed() -> ProbeResults:
        return results_of(new(1), new(2))

    async def request(address: str, spec: ClusterSpec, *, commit: bool) -> str:
        commits.append(commit)
        return ""

    via = SimpleNamespace(probe_all=probed, request=request)
    clock = SimpleNamespace(now=lambda: len(commits) * bootstrap.COMMIT_S / 2)

    with pytest.raises(ClusterRefused, match="took too long"):
        await bootstrap.init(via, clock, replicas=2, voters=3, replaces="")

    assert commits == [False, False]


def test_restarted_replica_does_not_return_to_a_replaced_cluster():
    me = member(1, is_waiting=True)

    probed = results_of(me, member(2), member(3, cluster_id="newer", replaces=("old",)))

    assert probed.delays_return(me) == "that cluster was replaced"
