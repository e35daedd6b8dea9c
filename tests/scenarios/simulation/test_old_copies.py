"""A voter that is started from a backup of its disk: nothing that was acknowledged since then is lost."""

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.disk import SimDisk
from tests.scenarios.simulation.build import holding, leader, loads


def add(cluster: SimulatedCluster, id: str, *, via: str) -> None:
    cluster.add(Resource(id, kind="held"), via=via)
    cluster.run(0.5)
    assert id in cluster.acknowledged


def has(cluster: SimulatedCluster, name: str, id: str) -> bool:
    state = cluster.nodes[name].state
    return state is not None and id in state.records


def problem(cluster: SimulatedCluster, name: str) -> str:
    manager = cluster.nodes[name].manager
    assert manager is not None
    return str(manager.status()["problem"])


def test_a_voter_with_an_old_disk_is_refused_at_each_start_whichever_node_leads():
    """Even if all other nodes have restarted since and have only their disks to go by."""
    cluster = holding(9)
    backup = cluster.nodes["b"].host.disk.back_up()
    cluster.run(5.0)
    add(cluster, "new", via="a")
    cluster.restore("b", backup)

    for leads in ("a", "c", "a"):
        other = "c" if leads == "a" else "a"
        cluster.kill(other)
        cluster.start("b")
        cluster.run(3.0)
        assert "b runs on an old copy of its data directory" in problem(cluster, "b")
        assert not has(cluster, "b", "new")
        cluster.kill("b")
        cluster.kill(leads)
        cluster.start("a")
        cluster.start("c")
        cluster.run(3.0)
        assert loads(cluster) == [5, 0, 5]

    assert cluster.verify() == []


def test_rejection_stays_in_the_status_while_the_node_reconnects():
    cluster = holding(9)
    backup = cluster.nodes["b"].host.disk.back_up()
    cluster.run(5.0)
    cluster.restore("b", backup)
    cluster.start("b")
    cluster.run(3.0)
    replica, problems = cluster.nodes["b"]._replica, set()

    cluster.nodes["b"].host._engine_stepped = lambda: problems.add(replica.status.problems)
    cluster.run(10.0)

    (only,) = problems
    assert ["b runs on an old copy of its data directory" in problem.cause for problem in only] == [True, True]


def test_vote_of_a_stale_disk_does_not_lose_committed_entries():
    """c was down while a and b acknowledged the write. Then a dies, and b returns from an old backup."""
    cluster = holding(9)
    backup = cluster.nodes["b"].host.disk.back_up()
    cluster.run(5.0)
    cluster.kill("c")
    cluster.run(3.0)
    add(cluster, "new", via="a")
    cluster.kill("a")
    cluster.restore("b", backup)

    cluster.start("b")
    cluster.start("c")
    cluster.run(5.0)
    assert loads(cluster) == [0, 0, 0]
    cluster.start("a")
    cluster.run(5.0)

    assert has(cluster, "c", "new")
    assert cluster.verify() == []


def test_node_with_entries_that_the_majority_lost_stops_with_an_explanation(monkeypatch: pytest.MonkeyPatch):
    """The copy is too recent to be detected: b had confirmed nothing since."""
    monkeypatch.setattr(SimDisk, "log_bytes", 1_000_000)  # else the new leader has a snapshot instead of these entries
    cluster = holding(9)
    cluster.kill("c")
    cluster.run(3.0)
    backup = cluster.nodes["b"].host.disk.back_up()
    add(cluster, "new", via="a")
    cluster.run(0.5)
    cluster.kill("a")
    cluster.restore("b", backup)
    cluster.start("b")
    cluster.start("c")
    cluster.run(5.0)
    assert not has(cluster, "b", "new")

    cluster.start("a")
    cluster.run(2.0)

    failure = str(cluster.nodes["a"].failure)
    assert "the current quorum lacks entries that this node has acknowledged" in failure
    assert "stop a, move its directory aside, start it, and run on one of them: pydrm nodes replace a" in failure


def test_suggested_remedy_restores_the_vote():
    cluster = holding(9)
    backup = cluster.nodes["b"].host.disk.back_up()
    cluster.run(5.0)
    cluster.restore("b", backup)
    cluster.start("b")
    cluster.run(2.0)

    assert "stop b, move its directory aside, start it, and run on one of them: pydrm nodes replace b" in problem(
        cluster, "b"
    )
    cluster.wipe("b")
    cluster.start("b")
    cluster.run(1.0)
    cluster.change_voters("replace", "b", via=leader(cluster))
    cluster.run(5.0)

    assert loads(cluster) == [3, 3, 3]
    cluster.settle()
    assert cluster.verify() == []


def test_of_two_voters_one_may_come_back_with_an_old_disk():
    """The other voter has every acknowledged entry, and there would be no quorum without this one."""
    cluster = holding(8, nodes=2)
    backup = cluster.nodes["b"].host.disk.back_up()
    cluster.run(5.0)
    add(cluster, "new", via="a")
    cluster.restore("b", backup)

    cluster.start("b")
    cluster.run(5.0)

    assert has(cluster, "b", "new")
    cluster.settle()
    assert cluster.verify() == []
