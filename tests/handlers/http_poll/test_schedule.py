"""When a poller is due."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pydrm.handlers.http_poll.schedule import SLEW, due_after_s, fresh_s, next_due_s, phase_after_s, requested_delay_s

pytestmark = pytest.mark.pure

WALL_S = 1_790_000_000.0


def test_ten_thousand_with_the_same_interval_are_spread_over_it() -> None:
    due = [next_due_s(f"poller-{number}", 60.0, WALL_S) % 60.0 for number in range(10_000)]
    for _ in range(10):
        due = [next_due_s(f"poller-{number}", 60.0, at) for number, at in enumerate(due)]

    seconds = [int(at % 60.0) for at in due]
    counts = [seconds.count(second) for second in range(60)]
    assert max(counts) < 2 * 10_000 / 60


@given(st.text(min_size=1, max_size=20), st.floats(0.01, 86_400), st.floats(0, 86_400))
def test_poll_spacing_is_within_ten_percent_of_the_interval(id: str, interval_s: float, later_s: float) -> None:
    polled_s = WALL_S + later_s

    due_s = next_due_s(id, interval_s, polled_s)

    assert due_s - polled_s == pytest.approx(interval_s, rel=SLEW * 1.01, abs=1e-5)


@pytest.mark.slow
@given(st.text(min_size=1, max_size=20), st.floats(0.1, 86_400), st.floats(0, 86_400))
def test_a_poller_that_was_late_is_back_at_its_phase_after_ten_polls(id: str, interval_s: float, late_s: float) -> None:
    """So two nodes that never exchanged a message compute the same phase."""
    here_s, there_s = WALL_S, WALL_S + late_s
    for _ in range(10):
        here_s, there_s = next_due_s(id, interval_s, here_s), next_due_s(id, interval_s, there_s)

    apart = (there_s - here_s) / round(interval_s, 6)
    assert apart == pytest.approx(round(apart), abs=1e-4)


@pytest.mark.slow
@given(st.text(min_size=1, max_size=20), st.floats(0.1, 86_400), st.floats(0, 86_400))
def test_a_poller_that_is_at_its_phase_stays_there(id: str, interval_s: float, later_s: float) -> None:
    at_s = phase_after_s(id, interval_s, WALL_S + later_s)

    assert 0 <= at_s - (WALL_S + later_s) <= interval_s
    assert next_due_s(id, interval_s, at_s) == pytest.approx(at_s + interval_s, abs=1e-5)


@pytest.mark.slow
@given(st.text(min_size=1, max_size=20), st.floats(0.1, 86_400), st.floats(0, 86_400), st.integers(0, 40))
def test_all_due_times_follow_from_one(id: str, interval_s: float, later_s: float, polls: int) -> None:
    """The times are exact, so a node's watermark shows which polls have happened."""
    due = [next_due_s(id, interval_s, WALL_S + later_s)]
    for _ in range(polls + 1):
        due.append(next_due_s(id, interval_s, due[-1]))

    assert due_after_s(id, interval_s, due[0], due[polls]) == due[polls + 1]
    assert due_after_s(id, interval_s, due[0], due[polls] - 2e-6) == due[polls]


def test_catching_up_takes_constant_time() -> None:
    """It does not iterate over a year of polls at five-second intervals."""
    due_s = due_after_s("r", 5.0, WALL_S, WALL_S + 365 * 86_400)

    assert 0 < due_s - (WALL_S + 365 * 86_400) <= 5.0
    assert due_s == phase_after_s("r", 5.0, due_s)


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({}, 0),
        ({"Cache-Control": "max-age=60"}, 60),
        ({"Cache-Control": 'public, MAX-AGE="60" , x=y'}, 60),
        ({"Cache-Control": "max-age=60", "Age": "45"}, 15),
        ({"Cache-Control": "max-age=60", "X-Poll-Interval": "90"}, 90),
        ({"Cache-Control": "no-cache", "X-Poll-Interval": "90"}, 90),
        ({"X-Poll-Interval": "soon"}, 0),
        ({"Cache-Control": "no-cache", "Retry-After": "90"}, 90),
        ({"Retry-After": "Sun, 06 Nov 1994 08:50:37 GMT", "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}, 60),
        ({"Retry-After": "Sun, 06 Nov 2094 08:50:37 GMT"}, 0),
        ({"Cache-Control": "max-age=60", "Age": "61"}, 0),
        ({"Cache-Control": "max-age=60", "Age": "old"}, 60),
        ({"Cache-Control": "s-maxage=60"}, 0),
        ({"Cache-Control": "max-age=60, no-cache"}, 0),
        ({"Cache-Control": "no-store, max-age=60"}, 0),
        ({"Cache-Control": "max-age=-1"}, 0),
        ({"Cache-Control": "max-age=soon"}, 0),
        ({"Cache-Control": "max-age=60, max-age=5"}, 5),
        ({"Expires": "Sun, 06 Nov 1994 08:50:37 GMT", "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}, 60),
        ({"Expires": "Sun, 06 Nov 1994 08:50:37 GMT", "Date": "Sun, 06 Nov 1994 08:49:37 GMT", "Age": "45"}, 15),
        ({"Expires": "Sun, 06 Nov 1994 08:48:37 GMT", "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}, 0),
        ({"Expires": "Sun, 06 Nov 2094 08:50:37 GMT"}, 0),
        ({"Expires": "0", "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}, 0),
        (
            {
                "Cache-Control": "no-cache",
                "Expires": "Sun, 06 Nov 1994 08:50:37 GMT",
                "Date": "Sun, 06 Nov 1994 08:49:37 GMT",
            },
            0,
        ),
    ],
)
def test_freshness_lifetime_or_requested_delay(headers: dict[str, str], seconds: float) -> None:
    assert max(fresh_s(headers), requested_delay_s(200, headers, wall=0)) == seconds


NOW = 1_800_000_000
QUOTA = {"Retry-After": "600", "X-RateLimit-Remaining": "9", "X-RateLimit-Reset": str(NOW + 601)}


@pytest.mark.parametrize(
    ("status", "headers", "seconds"),
    [
        (200, QUOTA, 0),
        (304, QUOTA, 0),
        (202, QUOTA, 600),
        (200, QUOTA | {"X-Poll-Interval": "60"}, 60),
        (200, QUOTA | {"Retry-After": "30"}, 30),
        (200, QUOTA | {"Retry-After": "900"}, 900),
        (200, QUOTA | {"X-RateLimit-Remaining": "0"}, 600),
        (200, QUOTA | {"X-RateLimit-Remaining": "many"}, 600),
        (200, QUOTA | {"X-RateLimit-Remaining": ""}, 600),
        (200, QUOTA | {"X-RateLimit-Reset": ""}, 600),
        (200, QUOTA | {"Date": "Fri, 15 Jan 2027 08:05:00 GMT", "Retry-After": "300"}, 0),
        (200, QUOTA | {"Date": "Fri, 15 Jan 2027 08:00:00 GMT", "Retry-After": "Fri, 15 Jan 2027 08:10:01 GMT"}, 0),
        (200, QUOTA | {"Retry-After": "100000", "X-RateLimit-Reset": "200000"}, 86_400),
        (200, {"Retry-After": "2", "RateLimit-Remaining": "9", "RateLimit-Reset": "2"}, 0),
        (200, {"Retry-After": "2", "RateLimit-Remaining": "9", "RateLimit-Reset": "1"}, 2),
        (200, {"Retry-After": "60", "RateLimit": '"minute";r=5;t=60'}, 0),
        (200, {"Retry-After": "60", "RateLimit": '"second";r=5;t=1, "minute";r=0;t=60'}, 60),
    ],
)
def test_retry_after_is_ignored_only_if_quota_remains_and_it_matches_the_reset(status, headers, seconds):
    assert requested_delay_s(status, headers, wall=NOW) == seconds
