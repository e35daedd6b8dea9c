"""A node without quorum changes nothing, reports it, and holds nothing after its lease expires."""

import re
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.scenarios.acceptance.scenario import LEASE_TTL_S, Scenario, make_scenario
from tests.support.waiting import PATIENCE_S

# Long enough for all that follows the loss of a majority: the end of the lease, and several elections.
WITHOUT_MAJORITY_S = 5 * LEASE_TTL_S


def assert_it_rejects(scenario: Scenario, name: str) -> None:
    added = scenario.add(["late"], at=name, timeout_s=2)
    removed = scenario.cluster[name].cli("remove", "r1", "--timeout", "2")
    status = scenario.cluster[name].cli("status", "--json")

    assert (added.exit_code, removed.exit_code) == (4, 4), added.stderr + removed.stderr
    assert status.json()["has_majority"] is False


def test_last_of_three_rejects_writes_and_holds_nothing_after_its_lease(tmp_path: Path) -> None:
    with make_scenario(tmp_path, resources=300) as scenario:
        scenario.start_all()
        killed_s = max(scenario.cluster[name].kill() for name in "bc")
        assert scenario.witness.wait_until(lambda diary: not diary.held(), timeout_s=PATIENCE_S)

        ended = scenario.diary.ended(killed_s, nodes="a")
        assert max(stay.until_s for stay in ended) <= killed_s + LEASE_TTL_S
        assert_it_rejects(scenario, "a")
        shown = " ".join(scenario.cluster["a"].cli("status").stdout.split())
        cause = r" problem b, c cannot be reached \(b at .*; c at .*\)\. "
        assert re.search(cause + r"Check the network first: [^.]+\. If the quorum ", shown)
        assert scenario.diary.held() == {}

        # Whether "late" was added is unknown by now, and so is whether r1 was removed.
        restarted_s = scenario.cluster.start("b")
        scenario.cluster.wait_ready("b")
        there = [row["id"] for row in scenario.cluster["a"].cli("resources", "--json").json()]
        assert set(scenario.ids[1:]) <= set(there)
        scenario.settle("ab", restarted_s, there)
        scenario.verify()


def test_node_without_quorum_stays_in_service_and_shows_it_in_metrics(tmp_path: Path) -> None:
    """Removing it from the load balancer would also take down the parts of the app that do not need pydrm."""
    with make_scenario(tmp_path, resources=3) as scenario:
        scenario.start_all()
        killed_s = max(scenario.cluster[name].kill() for name in "bc")
        address = scenario.cluster.admins["a"]

        responses = set()
        while time.monotonic() < killed_s + WITHOUT_MAJORITY_S:
            responses |= {(path, status_of(f"{address}{path}")) for path in ("/livez", "/readyz")}
            time.sleep(0.2)

        assert responses == {("/livez", 200), ("/readyz", 200)}
        with urlopen(f"{address}/metrics", timeout=PATIENCE_S) as metrics:
            assert "\npydrm_has_majority 0.0\n" in metrics.read().decode()


def status_of(url: str) -> int:
    try:
        with urlopen(url, timeout=PATIENCE_S) as response:
            return int(response.status)
    except HTTPError as error:
        return error.code


@pytest.mark.parametrize("cut", ["both ways", "what it says", "what it hears"])
def test_partitioned_leader_loses_its_resources_and_nothing_is_held_twice(tmp_path: Path, cut: str) -> None:
    """Also with a one-way partition. It gets its share back when the partition heals."""
    with make_scenario(tmp_path, resources=30, with_links=True) as scenario:
        scenario.start_all()
        leader = scenario.cluster.leader()
        others = scenario.others(leader)

        for other in others:
            if cut == "what it hears":
                scenario.cluster.links.cut(other, leader, one_way=True)
            else:
                scenario.cluster.links.cut(leader, other, one_way=cut == "what it says")
        cut_s = time.monotonic()
        scenario.settle(others, cut_s)

        assert scenario.diary.loads()[others[0]] == 15
        assert_it_rejects(scenario, leader)
        scenario.cluster.links.heal()
        healed_s = time.monotonic()
        there = [row["id"] for row in scenario.cluster[others[0]].cli("resources", "--json").json()]
        scenario.settle("abc", healed_s, there)
        scenario.verify()


def test_partitioned_follower_holds_nothing_until_the_partition_heals(tmp_path: Path) -> None:
    with make_scenario(tmp_path, resources=30, with_links=True) as scenario:
        scenario.start_all()
        follower = scenario.others(scenario.cluster.leader())[0]

        scenario.cluster.links.isolate(follower)
        scenario.settle(scenario.others(follower), time.monotonic())
        scenario.witness.watch(WITHOUT_MAJORITY_S)

        assert not scenario.held_by(follower)
        assert sorted(scenario.cluster[follower].status()["unavailable_voters"]) == sorted(scenario.others(follower))
        scenario.cluster.links.heal()
        scenario.settle("abc", time.monotonic())
        scenario.verify()
