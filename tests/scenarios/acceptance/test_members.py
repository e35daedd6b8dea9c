"""Voter changes and workers: the cluster keeps running, and each resource stays held once."""

import time
from pathlib import Path

from tests.scenarios.acceptance.scenario import Scenario, make_scenario
from tests.support.waiting import PATIENCE_S

RESOURCES = 60


def voters(scenario: Scenario, at: str) -> list[str]:
    status = scenario.cluster[at].status()
    assert status is not None
    return list(status["voters"])


def change(scenario: Scenario, what: str, name: str, *, at: str) -> None:
    response = scenario.cluster[at].cli("nodes", what, name, "--timeout", "20", timeout_s=PATIENCE_S)
    assert response.exit_code == 0, response.stderr


def test_late_joiner_gets_resources_and_a_vote(tmp_path: Path) -> None:
    """Its vote then counts: the cluster survives the loss of a founding voter."""
    with make_scenario(tmp_path, resources=RESOURCES) as scenario:
        scenario.start_all()
        d = scenario.cluster.add_stranger("d")
        started_s = d.start()
        scenario.settle("abcd", started_s)
        scenario.cluster.wait_ready("d")
        assert voters(scenario, "a") == ["a", "b", "c"]

        change(scenario, "add", "d", at="b")
        change(scenario, "remove", "c", at="d")
        assert voters(scenario, "d") == ["a", "b", "d"]
        stopped_s = scenario.cluster["c"].terminate()
        scenario.settle("abd", stopped_s)
        killed_s = scenario.cluster["a"].kill()
        scenario.settle("bd", killed_s)

        restarted_s = scenario.cluster.start("a")
        scenario.settle("abd", restarted_s)
        scenario.verify()


def test_leader_can_be_removed_from_the_voters(tmp_path: Path) -> None:
    """Another node becomes leader. The node keeps running, and nothing moves."""
    with make_scenario(tmp_path, resources=RESOURCES) as scenario:
        scenario.start_all()
        status = scenario.cluster["a"].status()
        assert status is not None
        leader = status["leader"]
        changed_s = time.monotonic()

        change(scenario, "remove", leader, at=leader)

        assert leader not in voters(scenario, leader)
        scenario.witness.watch(3.0)
        assert scenario.diary.ended(changed_s) == []
        scenario.verify()


def test_a_voter_that_lost_its_disk_is_replaced(tmp_path: Path) -> None:
    with make_scenario(tmp_path, resources=RESOURCES) as scenario:
        scenario.start_all()
        killed_s = scenario.cluster["c"].kill()
        scenario.cluster["c"].wipe()
        scenario.settle("ab", killed_s)
        started_s = scenario.cluster.start("c")

        change(scenario, "replace", "c", at="a")

        scenario.settle("abc", started_s)
        killed_s = scenario.cluster["a"].kill()
        scenario.settle("bc", killed_s)
        scenario.verify()


def test_workers_hold_resources_and_their_loss_does_not_affect_quorum(tmp_path: Path) -> None:
    """Five of them beside three voters; all die at once."""
    with make_scenario(tmp_path, resources=RESOURCES) as scenario:
        scenario.start_all()
        names = [f"w{number}" for number in range(5)]
        started_s = max(scenario.cluster.add_worker(name).start() for name in names)
        scenario.settle(["a", "b", "c", *names], started_s)

        killed_s = max(scenario.cluster[name].kill() for name in names)

        scenario.settle("abc", killed_s)
        assert voters(scenario, "a") == ["a", "b", "c"]
        scenario.verify()

        too_early = scenario.cluster["a"].cli("nodes", "forget", "b")
        forgotten = [scenario.cluster["a"].cli("nodes", "forget", name).exit_code for name in names]
        listed = scenario.cluster["a"].cli("nodes", "--json").json()

        assert (too_early.exit_code, "b has a vote" in too_early.stderr) == (5, True)
        assert forgotten == [0] * len(names)
        assert [row["node"] for row in listed] == ["a", "b", "c"]
