"""Repeated kill -9 under load: one node, the leader, all three, and nodes that are still starting."""

import os
import random
import time
from pathlib import Path

import pytest

from pydrm.testing.processes.node import NodeProcess
from tests.scenarios.acceptance.acknowledged import Clients, Ledger
from tests.scenarios.acceptance.scenario import Scenario, make_scenario
from tests.support.waiting import PATIENCE_S

CYCLES = 200 if os.environ.get("PYDRM_ACCEPTANCE") == "long" else 12
CYCLES_BETWEEN_RESTS = 4
WAYS = ("one", "leader", "all", "while it starts")


def test_repeated_kills_lose_and_duplicate_nothing(tmp_path: Path) -> None:
    """
    Clients add and remove continuously. `PYDRM_SEED` reproduces the order of the kills.

    Each cycle kills nodes and restarts them immediately, and the next does not wait for them. Four consecutive cycles
    each kill in a different way.
    """
    seed = int(os.environ.get("PYDRM_SEED", random.randrange(10**6)))
    print(f"PYDRM_SEED={seed}")  # noqa: T201 (pytest shows it for a failure)
    rng = random.Random(seed)
    with make_scenario(tmp_path, resources=0, listed=False) as scenario:
        ledger = Ledger()
        clients = Clients(ledger, scenario.cluster.admins, scenario.witness.url, seed=seed)
        scenario.cluster.start()
        scenario.cluster.wait_ready()

        for _ in range(CYCLES // CYCLES_BETWEEN_RESTS):
            before = ledger.acknowledged
            with clients.at_work():
                for way in rng.sample(WAYS, CYCLES_BETWEEN_RESTS):
                    scenario.witness.watch(rng.uniform(0.2, 2.0))
                    started_s = kill_and_start(scenario, way, rng)
                scenario.cluster.wait_ready()

            assert ledger.acknowledged > before
            assert_all_is_as_acknowledged(scenario, ledger, started_s)


def kill_and_start(scenario: Scenario, way: str, rng: random.Random) -> float:
    ended = set(scenario.cluster.names) - set(scenario.cluster.running())
    assert not ended, f"{ended} ended by themselves"
    victims = [rng.choice(scenario.cluster.names)]
    if way == "all":
        victims = list(scenario.cluster.names)
    elif way == "leader":
        seen = [scenario.cluster[name].status() for name in scenario.cluster.names]
        # The leader according to the first node that responds. There is none while all are starting.
        victims = [status["leader"] for status in seen if status and status["leader"]][:1] or victims
    for victim in victims:
        scenario.cluster[victim].kill()
    started_s = scenario.cluster.start(*victims)
    if way == "while it starts":
        node = scenario.cluster[victims[0]]
        wait_until_it_has_its_data_directory(node)
        scenario.witness.watch(rng.uniform(0.0, 0.3))
        node.kill()
        started_s = node.start()
    return started_s


def wait_until_it_has_its_data_directory(node: NodeProcess) -> None:
    """Until then it is only importing, and there is little to interrupt."""
    deadline_s = time.monotonic() + PATIENCE_S
    while (node.data_dir / "lock").read_text().strip() != str(node.pid):
        assert node.running, node.log_tail()
        assert time.monotonic() < deadline_s, node.log_tail()
        time.sleep(0.005)


def assert_all_is_as_acknowledged(scenario: Scenario, ledger: Ledger, since_s: float) -> None:
    """Every node knows exactly what was acknowledged, and the third party sees each of that held once."""
    present = scenario.agreed()
    scenario.settle(scenario.cluster.names, since_s, present)
    assert scenario.agreed() == present
    for name in scenario.cluster.names:
        rows = scenario.resources_at(name)

        assert ledger.problems([row["id"] for row in rows]) == []
        assert {row["id"]: (row["holder"], row["token"]) for row in rows} == {
            resource: (stay.node, stay.token) for resource, [stay] in scenario.diary.held().items()
        }
    scenario.verify()
    ledger.came_to_rest(present)


@pytest.mark.parametrize(
    ("present", "problem"),
    [
        (["kept"], ""),
        (["kept", "lost in doubt"], ""),
        ([], "kept was acknowledged and is not there"),
        (["kept", "dropped"], "dropped was removed and is there again"),
        (["kept", "outsider"], "outsider is there and nobody asked for it"),
        (["kept", "kept"], "kept is there twice"),
    ],
)
def test_checker_detects_missing_and_extra_entries(present: list[str], problem: str) -> None:
    ledger = Ledger()
    ledger.asked(["kept", "dropped", "lost in doubt"])
    ledger.added(["kept", "dropped"])
    ledger.removed(ledger.take(1))

    assert ledger.problems(present) == ([problem] if problem else [])
