"""Sources that deploys rename, and the planted faults of their decisions. `PYDRM_SEEDS=100-199` runs other seeds."""

import os

import pytest

from tests.scenarios.simulation import plants
from tests.scenarios.simulation.renames import Renames

FIRST, LAST = (int(seed) for seed in os.environ.get("PYDRM_SEEDS", "0-0").split("-"))


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr("pydrm.manager.lifecycle.deletions.POLL_S", 1.0)
    monkeypatch.setattr("pydrm.manager.lifecycle.deletions.ABSENCE_S", 5.0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_rename_and_rollback_lose_and_leak_nothing(seed):
    assert Renames(seed).live() == []


@pytest.mark.slow
@pytest.mark.plants_bug
@pytest.mark.parametrize(
    ("plant", "found_as"),
    [
        (plants.canary_marks_a_source_as_deleted, "a canary has deleted"),
        (plants.source_takes_over_from_any_source, "a canary has taken"),
        (plants.deleted_source_stays_marked, "the resources are not those of"),
        (plants.takeover_starts_afresh, "from position 0"),
        (plants.takeover_ignores_topics, "was leaked"),
        (plants.resume_ignores_a_rejected_url, "was sent to its former URL"),
        (plants.correction_ends_the_apps_pause, "was sent to a suspended customer"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_planted_fault_is_found(plant, found_as, monkeypatch):
    plant(monkeypatch)

    violations = Renames(1).live()

    assert any(found_as in violation for violation in violations), violations
