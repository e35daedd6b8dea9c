"""What missing voters add to the logs."""

import pytest

from pydrm.engine import EngineStatus
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.lifecycle.quorum_log import QuorumLog
from pydrm.testing import SimulatedCluster
from pydrm.testing.simulation.replicas import SimulatedReplicas

LOST, RESTORED, ABSENT, RETURNED = EVENTS = "quorum.lost", "quorum.restored", "voter.absent", "voter.returned"


def period(seconds, *, linked, leader="a", voters="abc"):
    """Return the status of node a at each check."""
    status = EngineStatus(leader, voters=tuple(voters), linked=tuple(linked), has_majority=leader is not None)
    return [status] * (seconds // 5)


def check(statuses):
    log = QuorumLog("a")
    for number, status in enumerate(statuses):
        log.check(status, 5.0 * number)


def take(caplog):
    records = [one for one in caplog.records if one.event_name in EVENTS]
    caplog.clear()
    return sorted((one.node, one.event_name) for one in records)


HEALTHY = period(10, linked="bc")
ELECTION = period(5, linked="b", leader=None)
HISTORIES = {
    "restarts": ((period(200, linked="b") + HEALTHY) * 2, []),
    "absent for an hour": (period(3600, linked="b") + HEALTHY, [ABSENT, RETURNED]),
    "absent twice": ((period(400, linked="b") + HEALTHY) * 2, [ABSENT, RETURNED] * 2),
    "absent during elections": ((period(200, linked="b") + ELECTION) * 5, [ABSENT]),
    "seen by a follower": (period(3600, linked="b", leader="b") + HEALTHY, []),
    "removed": (period(400, linked="b") + period(400, linked="b", voters="ab"), [ABSENT]),
    "brief losses": ((period(25, linked="", leader=None) + HEALTHY) * 2, []),
    "lost for an hour": (period(3600, linked="", leader=None) + HEALTHY, [LOST] * 6 + [RESTORED]),
    "return one by one": (period(400, linked="", leader=None) + period(60, linked="b") + HEALTHY, [LOST, RESTORED]),
}


@pytest.mark.parametrize(("statuses", "expected"), HISTORIES.values(), ids=HISTORIES)
def test_only_a_lasting_absence_is_logged(caplog, statuses, expected):
    check(statuses)

    assert [record.event_name for record in caplog.records] == expected


@pytest.mark.parametrize(
    ("linked", "leader", "text"),
    [
        ("bc", "a", "d, e cannot be reached; 3 of 5 voters are left, and 3 are needed"),
        ("b", None, "no quorum for 30 s: c, d, e cannot be reached. Check the network first"),
        ("bcde", None, "no quorum for 30 s: it reaches all voters, but no leader"),
    ],
)
def test_warning_names_the_missing_voters(caplog, linked, leader, text):
    check(period(400, linked=linked, leader=leader, voters="abcde"))

    [line] = caplog.messages
    assert text in line
    assert "recover" not in line


@pytest.mark.slow
@pytest.mark.parametrize("is_ready", [True, False])
def test_only_nodes_that_are_cut_off_log_the_loss_and_its_end(caplog, monkeypatch, is_ready):
    if not is_ready:
        monkeypatch.setattr(RunningNode, "delays_rollout", lambda node: "this voter is not connected to c yet")
    with SimulatedCluster(seed=1, workers=1, lease_ttl=10) as cluster:
        cluster.run(10)
        cluster.partition(["a", "w1"], ["b", "c"])
        cluster.run(45)
        assert take(caplog) == [("a", LOST), ("w1", LOST)]

        cluster.heal()
        cluster.run(20)
        assert take(caplog) == [("a", RESTORED), ("w1", RESTORED)]


@pytest.mark.slow
def test_identical_replica_logs_the_return_of_its_quorum_but_no_rollout(caplog):
    with SimulatedReplicas(1, replicas=3, lease_ttl=10) as cluster:
        cluster.settle()
        cluster.roll_out(surge=1)
        cluster.settle()
        cluster.operates = False
        first, *others = cluster.voting()
        cluster.partition([first], others)
        cluster.run(30)
        assert "Check the network first" in caplog.text
        assert take(caplog) == []

        cluster.heal()
        cluster.run(30)
        assert [(node.partition("-")[0], name) for node, name in take(caplog)] == [(first, RESTORED)]
