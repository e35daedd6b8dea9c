"""
The rules that separate polls which collide at a rate limit.

`tests/scenarios/rate_limits` has their effect on whole clusters.
"""

from itertools import pairwise

import pytest

from pydrm.handlers.http_poll.collisions import OwnTime, extra_wait_s
from pydrm.handlers.http_poll.schedule import next_due_s, phase_after_s

NOW_S = 1_700_000_000.0


def at_phase(interval_s: float) -> float:
    return phase_after_s("r", interval_s, NOW_S)


@pytest.mark.parametrize(
    ("interval_s", "chance", "extra_s"),
    [(5, 0, 0), (5, 1, 0.5), (30, 0.5, 1.5), (60, 1, 6), (86_400, 0, 0), (86_400, 1, 6)],
)
def test_extra_wait_is_at_most_a_tenth_of_the_interval_and_six_seconds(interval_s, chance, extra_s):
    assert extra_wait_s(interval_s, chance) == pytest.approx(extra_s)


@pytest.mark.parametrize(
    ("was_limited", "interval_s", "polls", "after_phase_s", "is_unbatched", "shift_s"),
    [
        pytest.param(False, 60, 1, 5, False, 0, id="no rate limit"),
        pytest.param(True, 60, 1, 5, True, 5, id="shortly after the phase"),
        pytest.param(True, 60, 1, 17.9, True, 17.9, id="the latest time"),
        pytest.param(True, 60, 1, 18.1, True, 0, id="too long after the phase"),
        pytest.param(True, 60, 1, -1, True, 0, id="before the phase"),
        pytest.param(True, 60, 120, 5, True, 5, id="the most polls at a minute"),
        pytest.param(True, 60, 121, 5, False, 0, id="too many at a minute"),
        pytest.param(True, 10, 20, 1, True, 1, id="the most polls at ten seconds"),
        pytest.param(True, 10, 21, 1, False, 0, id="too many at ten seconds"),
        pytest.param(True, 3600, 120, 600, True, 600, id="the most polls at an hour"),
        pytest.param(True, 3600, 121, 600, False, 0, id="too many at an hour"),
    ],
)
def test_which_time_a_poll_keeps(was_limited, interval_s, polls, after_phase_s, is_unbatched, shift_s):
    own = OwnTime("r", interval_s, avoids_collisions=was_limited)

    own.begin(at_phase(interval_s) + after_phase_s, polls=polls)

    assert (own.avoids_collisions, own.shift_s) == (is_unbatched, pytest.approx(shift_s, abs=1e-3))


def test_late_polls_do_not_move_a_kept_time():
    own = OwnTime("r", 60, avoids_collisions=True)
    own.begin(at_phase(60) + 5, polls=1)

    own.begin(at_phase(60) + 67, polls=1)

    assert own.next_due_s(at_phase(60) + 67) == pytest.approx(at_phase(60) + 125, abs=1e-3)


def test_poll_returns_to_its_phase_once_the_node_has_had_too_many():
    own = OwnTime("r", 60, avoids_collisions=True)
    own.begin(at_phase(60) + 5, polls=1)

    own.begin(at_phase(60) + 65, polls=121)
    own.begin(at_phase(60) + 125, polls=1)

    assert not own.avoids_collisions
    assert own.next_due_s(at_phase(60) + 125) == pytest.approx(at_phase(60) + 180, abs=1e-3)


@pytest.mark.parametrize("after_phase_s", range(1, 60, 7))
def test_schedule_without_a_rate_limit_is_the_one_that_other_nodes_compute(after_phase_s):
    own, polled_s = OwnTime("r", 60, avoids_collisions=False), at_phase(60) + after_phase_s

    own.begin(polled_s, polls=1)

    assert own.next_due_s(polled_s) == next_due_s("r", 60, polled_s)


@pytest.mark.parametrize("after_phase_s", range(1, 60, 7))
def test_interval_varies_by_at_most_a_tenth_until_the_poll_settles(after_phase_s):
    own, times = OwnTime("r", 60, avoids_collisions=True), [at_phase(60) + after_phase_s]

    for _ in range(10):
        own.begin(times[-1], polls=1)
        times.append(own.next_due_s(times[-1]))

    waits = [round(later - earlier, 3) for earlier, later in pairwise(times)]
    assert all(54 <= wait <= 66 for wait in waits)
    assert waits[-3:] == [60] * 3
