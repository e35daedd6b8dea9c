"""The estimated age of a number is close to its true age and never above it, even if individual clocks are wrong."""

from collections.abc import Mapping

import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import Renew
from pydrm.core.decide.timeline import Ages
from tests.core.build import LEASE_TTL_MS, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster

YEAR_MS = 365 * 86_400_000
STEP_MS = LEASE_TTL_MS // 5


def started(protocol: int = 3) -> TimedCluster:
    built = timed_cluster(3, protocol=protocol)
    built.state.set_settings(replace(built.state.settings, voters=built.state.settings.voters[:3]))
    built.wall_ms = 50 * YEAR_MS
    built.tell_time()
    return built


def number(built: TimedCluster) -> int:
    """Allocate a number."""
    return built.start_cooldown("g", 1000).number


def pass_time(built: TimedCluster, steps: int, off_ms: Mapping[str, int] = {}) -> None:
    for _ in range(steps):
        built.wall_ms += STEP_MS
        for name, node in built.state.nodes.items():
            if node.is_alive:
                wall_ms = built.wall_ms + off_ms.get(name, 0)
                built.apply(Renew(name, node.incarnation, node.count + 1, LEASE_TTL_MS, wall_ms))


def age_steps(built: TimedCluster, number: int) -> float:
    return Ages(built.state).age_s(number) * 1000 / STEP_MS


@pytest.mark.slow
def test_every_age_is_within_five_percent_and_the_marks_stay_few():
    built = started()
    numbers = []
    for _ in range(1000):
        numbers.append(number(built))
        pass_time(built, 1)

    for steps, one in enumerate(reversed(numbers)):
        assert 0.95 * steps <= age_steps(built, one) <= steps
    assert len(built.state.marks) < 150


def test_a_snapshot_has_the_marks():
    built = started()
    one = number(built)
    pass_time(built, 11)

    restored = through_bytes(built.state)

    assert Ages(restored).age_s(one) == 10 * STEP_MS / 1000
    assert restored.digest == built.state.digest


def test_nothing_is_marked_under_protocol_2():
    built = started(protocol=2)
    number(built)

    pass_time(built, 3)

    assert built.state.marks == ()


@pytest.mark.parametrize("off_ms", [-YEAR_MS, YEAR_MS])
@pytest.mark.parametrize("name", "abc")
def test_one_wrong_clock_changes_no_age(name: str, off_ms: int):
    built = started()
    pass_time(built, 1, {name: off_ms})
    one = number(built)

    pass_time(built, 10, {name: off_ms})
    pass_time(built, 10)

    assert 18 <= age_steps(built, one) <= 20


@pytest.mark.parametrize("jumps_ms", [[YEAR_MS], [-YEAR_MS], [-YEAR_MS, YEAR_MS]])
def test_cluster_wide_clock_jump_does_not_change_ages(jumps_ms: list[int]):
    built = started()
    one = number(built)
    pass_time(built, 5)

    for jump_ms in jumps_ms:
        built.wall_ms += jump_ms
        pass_time(built, 10)

    assert 8 <= age_steps(built, one) <= 5 + 10 * len(jumps_ms)


def test_outage_adds_to_the_age_of_earlier_numbers_only():
    built = started()
    before = number(built)
    pass_time(built, 1)
    for name in "abc":
        built.expire(name)
    built.wall_ms += 1000 * STEP_MS

    built.start("a", after_ms=0)
    after = number(built)
    built.start("b", "c", after_ms=0)
    pass_time(built, 1)

    assert age_steps(built, before) == 1001
    assert age_steps(built, after) <= 1
