"""What status, metrics and plans say about the quorum."""

import re

import pytest

from pydrm import ResourceManager
from pydrm.engine.disk.slow_disk import SlowDisk
from pydrm.monitoring.prometheus import exposed
from pydrm.testing.simulation import SimulatedCluster
from tests.monitoring.scraping import values
from tests.scenarios.simulation.build import TTL_S, holding, leader


def manager(cluster: SimulatedCluster, name: str) -> ResourceManager:
    found = cluster.nodes[name].manager
    assert found is not None
    return found


def metrics(drm: ResourceManager) -> dict[str, float]:
    return values(exposed(drm.collector()))


def test_each_dead_voter_reduces_the_tolerated_failures():
    """At once, while its lease is still valid. Non-voting nodes do not count."""
    cluster = holding(0, nodes=5, workers=1)
    followers = [name for name in "abcde" if name != leader(cluster)]
    drm = manager(cluster, followers.pop())
    seen = []

    for name in ["w1", *followers]:
        cluster.kill(name)
        cluster.run(0.3)
        seen.append((drm.status()["tolerated_voter_failures"], metrics(drm)["pydrm_tolerated_voter_failures"]))

    assert seen == [(2, 2), (1, 1), (0, 0), (0, 0)]


def test_a_plan_does_not_count_on_a_dead_voter_whose_lease_is_valid():
    cluster = holding(3)
    asked = leader(cluster)
    dead, other = sorted(set("abc") - {asked})
    assert manager(cluster, asked).plan(without=other)["is_safe"]

    cluster.kill(dead)
    cluster.run(0.3)

    [problem] = manager(cluster, asked).plan(without=other)["problems"]
    assert problem.endswith(f"{dead} is unreachable")


def test_without_quorum_no_plan_is_safe_and_no_metric_counts_open_resources():
    cluster = holding(4, workers=1)
    drm = manager(cluster, "a")
    assert (metrics(drm)["pydrm_held_resources open"], metrics(drm)["pydrm_cluster_resources open"]) == (1, 4)

    cluster.kill("b")
    cluster.kill("c")
    cluster.run(2 * TTL_S)

    assert [drm.plan(without=name)["is_safe"] for name in cluster.nodes] == [False] * 4
    assert [name for name in metrics(drm) if name.startswith(("pydrm_held", "pydrm_cluster"))] == []


def test_a_voter_without_a_vote_is_a_problem_and_warns_once(caplog: pytest.LogCaptureFixture):
    cluster = holding(0, workers=1)
    warning = "c is configured as a voter but has no vote. Run on another node: pydrm nodes add c"

    cluster.change_voters("remove", "c", via="a")
    cluster.run(16.0)

    assert [manager(cluster, name).status()["problem"] for name in cluster.nodes] == [warning] * 4
    assert [record.levelname for record in caplog.records if warning in record.getMessage()] == ["WARNING"]
    cluster.change_voters("add", "c", via="a")
    cluster.run(2.0)
    assert [manager(cluster, name).status()["problem"] for name in cluster.nodes] == [""] * 4
    cluster.run(11.0)
    assert caplog.messages.count("this node has a vote now node=c") == 1


def test_the_digest_in_the_status_is_that_of_the_applied_index(monkeypatch: pytest.MonkeyPatch):
    """Another thread may ask for the status while the engine is in the middle of a tick."""
    cluster = holding(0)
    drm = manager(cluster, "a")
    assert drm._node is not None
    supervisor, digests = drm._node.supervisor, {}
    applied = supervisor.applied

    def applied_and_asked(*arguments) -> None:
        applied(*arguments)
        status = drm.status()
        digests.setdefault(status["applied"], set()).add(status["digest"])

    monkeypatch.setattr(supervisor, "applied", applied_and_asked)
    for _ in range(40):
        cluster.run(0.05)
        status = manager(cluster, "b").status()
        digests.setdefault(status["applied"], set()).add(status["digest"])

    assert len(digests) > 3
    assert {len(seen) for seen in digests.values()} == {1}


@pytest.mark.parametrize(
    ("wiped", "down", "advice"),
    [("a", "", "nodes replace a"), ("ab", "", "recover"), ("a", "b", "recover"), ("", "ab", "recover")],
)
def test_replacing_a_voter_is_advised_only_with_quorum(wiped: str, down: str, advice: str):
    cluster = holding(0)

    for name in wiped:
        cluster.wipe(name)
        cluster.start(name)
    for name in down:
        cluster.kill(name)
    cluster.run(5)

    assert re.findall(r"pydrm (recover|nodes replace \w)", manager(cluster, "c").status()["problem"]) == [advice]
    assert all("recover" not in manager(cluster, name).status()["problem"] for name in wiped)


@pytest.mark.parametrize(
    ("wiped", "down", "expected"),
    [
        ("", "ab", ["a, b cannot be reached", "pydrm recover"]),
        ("a", "", ["pydrm nodes replace a"]),
        ("ab", "", ["a's data directory", "b's data directory", "pydrm recover"]),
        ("c", "b", ["b cannot be reached", "pydrm nodes replace c"]),
    ],
)
def test_no_problem_hides_another(monkeypatch: pytest.MonkeyPatch, wiped: str, down: str, expected: list[str]):
    cluster = holding(0)
    monkeypatch.setattr(SlowDisk, "problem", lambda self, now: "the disk is slow")

    for name in down:
        cluster.kill(name)
    for name in wiped:
        cluster.wipe(name)
        cluster.start(name)
    cluster.run(5)

    problem = manager(cluster, "c").status()["problem"]
    assert [problem.count(text) for text in [*expected, "the disk is slow"]] == [1] * (len(expected) + 1), problem
