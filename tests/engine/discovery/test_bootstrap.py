"""Probe rounds on which `init` and `recover` must create nothing, and a restarted replica must not return."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from pydrm.engine.discovery import bootstrap
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ClusterSpec, ReplicaStatus
from pydrm.errors import ClusterRefused
from tests.engine.discovery.pods import at, member, new, results_of
from tests.engine.loops import on_a_loop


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


def test_cluster_id_depends_only_on_the_replicas_and_the_voters():
    """Rule 1."""
    probed = results_of(new(1), new(2), new(3))

    first, again, other = [
        bootstrap.plan_init(probed, replicas=3, voters=voters, replaces="")[0] for voters in (3, 3, 1)
    ]

    assert first.cluster_id == again.cluster_id != other.cluster_id


def test_first_promise_outlasts_the_last_commit():
    """Rule 2."""
    assert bootstrap.PROMISE_S > bootstrap._COLLECT_S + bootstrap.COMMIT_S


@on_a_loop
@pytest.mark.parametrize(
    ("replicas", "silent", "rejection", "message"),
    [(2, [at(3)], "", "cannot be asked"), (3, [], "", "expected 3"), (2, [], "it is stopping", "it is stopping")],
)
async def test_init_needs_a_promise_from_every_replica(replicas: int, silent: list[str], rejection: str, message: str):
    """Rule 3."""
    via = AsyncMock()
    via.probe_all.return_value = results_of(new(1), new(2), silent=silent)
    via.request.side_effect = lambda address, spec, commit: rejection if address == at(2) else ""

    with pytest.raises(ClusterRefused, match=message):
        await bootstrap.init(via, SimpleNamespace(now=lambda: 0.0), replicas=replicas, voters=3, replaces="")

    assert not any(call.kwargs["commit"] for call in via.request.await_args_list)


@on_a_loop
async def test_recovery_is_not_committed_if_a_silent_address_responds_after_the_promises():
    """Rule 5."""
    via = AsyncMock()
    via.probe_all.return_value = results_of(member(1), silent=[at(8)])
    via.request.return_value = ""

    with pytest.raises(ClusterRefused, match="has just responded"):
        await bootstrap.recover(via, SimpleNamespace(now=lambda: 0.0), force=True)

    assert [(call.args[0], call.kwargs["commit"]) for call in via.request.await_args_list] == [
        (at(1), False),
        (at(8), False),
    ]


def test_restarted_replica_does_not_return_to_a_replaced_cluster():
    me = member(1, is_waiting=True)

    probed = results_of(me, member(2), member(3, cluster_id="newer", replaces=("old",)))

    assert probed.delays_return(me) == "that cluster was replaced"
