"""A voter that is started from a backup of its disk: nothing that was acknowledged since then is lost."""

from __future__ import annotations

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.disk import SimDisk
from tests.simulation.build import holding, leader, loads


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
    """Also when all others have been restarted since, so that none has anything left but its own disk."""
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


def test_what_a_cut_off_node_lacks_is_not_lost_with_the_vote_of_an_old_copy():
    """c was away while a and b acknowledged it; then a goes, and b comes back as it was before."""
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


def test_a_node_that_has_what_the_majority_has_lost_stops_and_says_what_happened(monkeypatch: pytest.MonkeyPatch):
    """The copy is so new that nobody can know it for one: b had confirmed nothing since."""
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
    assert "To keep their data, stop a, empty its directory, start it, and run: pydrm nodes replace a" in failure


def test_the_named_way_out_gives_the_voter_its_vote_back():
    cluster = holding(9)
    backup = cluster.nodes["b"].host.disk.back_up()
    cluster.run(5.0)
    cluster.restore("b", backup)
    cluster.start("b")
    cluster.run(2.0)

    assert "Stop b, empty its directory, start it, and run: pydrm nodes replace b" in problem(cluster, "b")
    cluster.wipe("b")
    cluster.start("b")
    cluster.run(1.0)
    cluster.change_voters("replace", "b", via=leader(cluster))
    cluster.run(5.0)

    assert loads(cluster) == [3, 3, 3]
    cluster.settle()
    assert cluster.verify() == []


def test_of_two_voters_one_may_come_back_with_an_old_disk():
    """The other has everything that was ever acknowledged. Without this one there would be no majority."""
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
