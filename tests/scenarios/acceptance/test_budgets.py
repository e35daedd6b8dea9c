"""Budgets of three real nodes, as counted by the third party."""

import time
from collections.abc import Sequence
from pathlib import Path

from pydrm.testing.diary import Diary
from tests.scenarios.acceptance.scenario import Scenario, make_scenario
from tests.support.waiting import PATIENCE_S

GROUP = "127.0.0.1"  # The host of the third party's url.
RESOURCES = 30
CONNECTIONS = 20
CONNECTS_PER_S = 20.0

# What a node has begun in time may come late on a busy machine, and what comes late comes together with the next.
LATE_S = 0.5


def most_at_once(diary: Diary) -> int:
    """Return the peak number of connections."""
    stays = diary.stays()
    steps = sorted([(stay.from_s, 1) for stay in stays] + [(stay.until_s, -1) for stay in stays if not stay.lasts])
    most = now = 0
    for _, step in steps:
        now += step
        most = max(most, now)
    return most


def most_over(times_s: Sequence[float], rate_per_s: float) -> float:
    """Return the largest excess over the rate in any interval."""
    most, lowest = 0.0, float("inf")
    for number, at_s in enumerate(sorted(times_s)):
        lowest = min(lowest, number - rate_per_s * at_s)
        most = max(most, number - rate_per_s * at_s - lowest + 1)
    return most


def full(scenario: Scenario, *, without: str = "") -> bool:
    """Return whether the connection limit is reached in time, with no connection from *without*."""

    def is_full(diary: Diary) -> bool:
        return len(diary.held()) == CONNECTIONS and not diary.loads([without])[without]

    return scenario.witness.wait_until(is_full, timeout_s=PATIENCE_S + CONNECTIONS / CONNECTS_PER_S)


def counted(scenario: Scenario) -> tuple[int, int]:
    """Return the group's numbers of resources and granted permits, once moves have finished."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        (row,) = scenario.cluster["c"].cli("budgets", "--json").json()
        # A resource that moves counts at both nodes.
        is_quiet = row["connected"] == CONNECTIONS and row["resources"] == RESOURCES
        if is_quiet or time.monotonic() > deadline_s:
            return row["resources"], row["connected"]
        time.sleep(0.1)


def test_connection_budget_holds_when_any_node_dies(tmp_path: Path, rounds: range) -> None:
    """A settled cluster uses the whole limit. New connections never exceed the rate by more than one per node."""
    with make_scenario(tmp_path, resources=RESOURCES, listed=False) as scenario:
        scenario.cluster.start()
        scenario.cluster.wait_ready()
        limits = ("--connections", str(CONNECTIONS), "--connects-per-second", str(CONNECTS_PER_S))
        assert scenario.cluster["a"].cli("budgets", "set", GROUP, *limits).exit_code == 0
        assert scenario.add(scenario.ids, at="b").exit_code == 0
        assert full(scenario)
        for number in rounds:
            victim = scenario.cluster["abc"[number % 3]]
            victim.kill()
            assert full(scenario, without=victim.name)
            scenario.cluster.start(victim.name)
            stopped = scenario.cluster["abc"[(number + 1) % 3]]
            stopped.terminate()
            stopped.wait(timeout_s=PATIENCE_S)
            assert full(scenario, without=stopped.name)
            scenario.cluster.start(stopped.name)
            scenario.cluster.wait_ready()
            assert full(scenario)

        seen = scenario.witness.watch(1.0)
        assert most_at_once(seen) == CONNECTIONS
        over = most_over([stay.from_s for stay in seen.stays()], CONNECTS_PER_S)
        assert over <= len("abc") + LATE_S * CONNECTS_PER_S
        assert counted(scenario) == (RESOURCES, CONNECTIONS)
        scenario.verify()
