"""kill -9 of one node, of a node that restarts immediately, and of all three."""

import threading
from pathlib import Path

import pytest

from tests.scenarios.acceptance.scenario import LEASE_TTL_S, LONG_TTL_S, MANY, Scenario, make_scenario
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("role", ["follower", pytest.param("leader", marks=pytest.mark.smoke)])
@pytest.mark.many_files
def test_resources_of_a_killed_node_are_reassigned_after_lease_expiry(tmp_path: Path, rounds: range, role: str) -> None:
    """The other nodes take over without disturbing their own connections, and nothing is held twice."""
    with make_scenario(tmp_path) as scenario:
        scenario.start_all()
        for number in rounds:
            leader = scenario.cluster.leader()
            victim = leader if role == "leader" else scenario.others(leader)[number % 2]
            lost = [stay.resource for stay in scenario.held_by(victim)]

            killed_s = scenario.cluster[victim].kill()
            settled_s = scenario.settle(scenario.others(victim), killed_s)

            assert len(lost) in (MANY // 3, MANY // 3 + 1)
            # The others wait for the lease, and for nothing that takes longer.
            assert settled_s - killed_s < 10 * LEASE_TTL_S
            assert scenario.diary.ended(killed_s, nodes=scenario.others(victim)) == []
            scenario.verify()
            scenario.settle("abc", scenario.cluster.start(victim))
        scenario.verify()


def test_quickly_restarted_node_gets_its_share_without_waiting_for_its_lease(tmp_path: Path, rounds: range) -> None:
    """It has locked the data directory, which proves that the process before it is gone."""
    with make_scenario(tmp_path, lease_ttl_s=LONG_TTL_S) as scenario:
        scenario.start_all()
        for number in rounds:
            victim = "abc"[number % 3]

            share = [stay.resource for stay in scenario.held_by(victim)]
            killed_s = scenario.cluster[victim].kill()
            scenario.cluster.start(victim)
            back_s = scenario.witness.wait_back(share, killed_s, timeout_s=PATIENCE_S)

            assert back_s - killed_s < LONG_TTL_S / 2
            assert scenario.diary.moves(killed_s) == []
            scenario.settle("abc", back_s)
            assert {stay.resource for stay in scenario.held_by(victim)} == set(share)
            scenario.verify()


def test_acknowledged_writes_survive_killing_all_three_nodes(tmp_path: Path, rounds: range) -> None:
    """They are killed while resources are being added. Tokens are higher afterwards."""
    with make_scenario(tmp_path, resources=100, listed=False) as scenario:
        started_s = scenario.cluster.start()
        scenario.cluster.wait_ready()
        assert scenario.add(scenario.ids, at="a").exit_code == 0
        acknowledged = list(scenario.ids)
        scenario.settle("abc", started_s, acknowledged)

        for number in rounds:
            last = threading.Event()
            adding = threading.Thread(target=_add_until, args=(scenario, number, acknowledged, last))
            adding.start()
            scenario.witness.watch(2)
            before = {name: max(stay.token for stay in stays) for name, stays in scenario.diary.held().items()}
            killed_s = max(scenario.cluster[name].kill() for name in "abc")
            last.set()
            adding.join()

            scenario.cluster.start()
            scenario.cluster.wait_ready()

            # What was not acknowledged may be there as well: its outcome was unknown.
            rows = scenario.cluster["a"].cli("resources", "--json").json()
            there = [row["id"] for row in rows]
            assert set(acknowledged) <= set(there)
            scenario.settle("abc", killed_s, there)
            for name, [stay] in scenario.diary.held().items():
                assert stay.token > before.get(name, 0)
            acknowledged[:] = there
            scenario.verify()


def _add_until(scenario: Scenario, number: int, acknowledged: list[str], last: threading.Event) -> None:
    for count in range(1000):
        if last.is_set():
            return
        name = f"new-{number}-{count}"
        if scenario.add([name], at="abc"[count % 3], timeout_s=2).exit_code == 0:
            acknowledged.append(name)
