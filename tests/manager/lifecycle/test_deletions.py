"""Which nodes decide that an entry was deleted from the configuration, and what they must not pause."""

import pytest

from pydrm import Resource
from pydrm.core.decide import protocol
from pydrm.testing.simulation import SimulatedCluster

pytestmark = pytest.mark.slow

ONE, TWO, OWN = (Resource(id, kind="held") for id in ("one", "two", "own"))
ABSENCE_S = 8.0
# Long enough for a pause.
LATER_S = 2.5 * ABSENCE_S


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr("pydrm.manager.lifecycle.deletions.POLL_S", 1.0)
    monkeypatch.setattr("pydrm.manager.lifecycle.deletions.ABSENCE_S", ABSENCE_S)


def deploy(cluster, names, *resources):
    """Restart the nodes *names*. Without *resources*, they don't mention that setting."""
    for name in names:
        cluster.stop(name)
        cluster.run(1.0)
        cluster.nodes[name].settings = {"resources": resources} if resources else {}
        cluster.start(name)
        cluster.run(2.0)


def held_after(cluster, seconds):
    cluster.run(seconds)
    return set(cluster.third_party.held())


def test_canary_and_a_voter_that_is_down_pause_nothing():
    with SimulatedCluster(1) as cluster:
        cluster.run(2.0)
        deploy(cluster, "abc", ONE, TWO)

        deploy(cluster, "c", ONE)
        assert held_after(cluster, LATER_S) == {"one", "two"}
        deploy(cluster, "c")
        assert held_after(cluster, LATER_S) == {"one", "two"}
        deploy(cluster, "c", ONE, TWO, OWN)
        cluster.stop("c")
        assert held_after(cluster, LATER_S) == {"one", "two", "own"}


def test_entry_of_a_canary_is_paused_after_its_rollback_to_no_list():
    with SimulatedCluster(1) as cluster:
        cluster.run(2.0)
        deploy(cluster, "c", OWN)
        assert held_after(cluster, LATER_S) == {"own"}

        deploy(cluster, "c")

        assert held_after(cluster, LATER_S) == set()


@pytest.mark.parametrize("listed", [(ONE,), ()], ids=["one is left", "none is left"])
def test_first_upgraded_node_announces_the_pause(monkeypatch, caplog, listed):
    def warnings():
        return [record.getMessage() for record in caplog.records if record.event_name == "config.differs"]

    monkeypatch.setattr(protocol, "PROTOCOL", 9)
    with SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(2.0)
        deploy(cluster, "a", *listed, TWO)
        deploy(cluster, "a", *listed)

        assert "two" in held_after(cluster, 1.0)
        [warning] = warnings()
        assert "'two' is no longer in the configuration, and will be paused" in warning

        assert "two" not in held_after(cluster, LATER_S)
        caplog.clear()
        deploy(cluster, "a", *listed)
        cluster.run(1.0)
        assert warnings() == []


def test_add_resumes_a_deleted_entry_for_good():
    with SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(2.0)
        deploy(cluster, "a", ONE, TWO)
        deploy(cluster, "a", ONE)
        assert held_after(cluster, LATER_S) == {"one"}

        cluster.add(TWO, via="a")
        deploy(cluster, "a", ONE)

        assert held_after(cluster, LATER_S) == {"one", "two"}


def test_own_entry_of_a_worker_is_held_during_its_restart_and_resumed_after_a_long_absence():
    with SimulatedCluster(1, nodes=1, workers=1) as cluster:
        cluster.run(2.0)
        deploy(cluster, "a", ONE)
        deploy(cluster, ["w1"], OWN)

        cluster.stop("w1")
        assert held_after(cluster, ABSENCE_S / 2) == {"one", "own"}
        assert held_after(cluster, LATER_S) == {"one"}
        cluster.start("w1")

        assert held_after(cluster, 3.0) == {"one", "own"}


def test_voter_without_lists_leaves_the_decision_to_the_workers():
    with SimulatedCluster(1, nodes=1, workers=2) as cluster:
        cluster.run(2.0)
        deploy(cluster, ["w1", "w2"], OWN)

        cluster.stop("w1")
        cluster.stop("w2")
        assert held_after(cluster, LATER_S) == {"own"}
        cluster.nodes["w1"].settings = {}
        cluster.start("w1")

        assert held_after(cluster, LATER_S) == set()
