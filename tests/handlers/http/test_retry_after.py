"""`Retry-After` (RFC 9110, section 10.2.3), and limits on what a server can request."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pydrm.handlers.http.retry_after import RETRY_AFTER_S_MAX, requested_delay_s, retry_after_s

WALL = 1_445_412_480.0  # Wed, 21 Oct 2015 07:28:00 GMT


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        ("120", 120.0),
        (" 7 ", 7.0),
        ("2.0", 2.0),
        ("1.5", 1.5),
        ("0.001", 1.0),
        ("Wed, 21 Oct 2015 07:29:00 GMT", 60.0),
        ("Wednesday, 21-Oct-15 07:29:00 GMT", 60.0),
        ("Wed Oct 21 07:29:00 2015", 60.0),
        ("999999999", RETRY_AFTER_S_MAX),
        ("Fri, 31 Dec 9999 23:59:59 GMT", RETRY_AFTER_S_MAX),
        ("2015-10-21T07:29:00Z", 60.0),
        ("2015-10-21 09:29:00.000+02:00", 60.0),
        ("120s", 120.0),
        ("1m30s", 90.0),
        ("1h0m2.5s", 3602.5),
        ("2500ms", 2.5),
        ("90 seconds", 90.0),
        ("5 minutes", 300.0),
        ('"120"', 120.0),
        ("120, 120", 120.0),
        ("30;w=60", 30.0),
    ],
)
def test_seconds_and_all_three_forms_of_a_date_are_read_and_bounded(value: str, seconds: float):
    assert retry_after_s(value, date="", wall=WALL) == seconds


@pytest.mark.parametrize(
    "value",
    [
        "",
        "0",
        "0.0",
        "-5",
        "1.",
        "soon",
        "١٢",
        "1e3",
        "5 monkeys",
        "s",
        "2015-10-21T99:00",
        "9" * 5000,
        "Wed, 21 Oct 2015 07:27:00 GMT",
        "Wed, 99 Oct 2015",
        "\x00",
    ],
)
def test_a_malformed_or_past_retry_after_is_ignored(value: str):
    """Zero is ignored too, or a server could make clients retry without a pause."""
    assert retry_after_s(value, date="", wall=WALL) is None


@pytest.mark.parametrize(
    "value", [f"{WALL + 60:.0f}", f"{WALL + 60:.0f}000", f"{WALL + 60:.0f}000000", f"{WALL + 60:.3f}"]
)
def test_unix_time_is_read_too(value: str):
    assert retry_after_s(value, date="", wall=WALL) == 60


@pytest.mark.parametrize(
    ("status", "headers", "seconds"),
    [
        (429, {}, 0),
        (503, {}, 0),
        (500, {}, None),
        (403, {}, None),
        (403, {"Retry-After": "7"}, 7),
        (429, {"Retry-After": "soon"}, 0),
        (403, {"X-RateLimit-Remaining": "0"}, 0),
        (403, {"X-RateLimit-Remaining": "12", "X-RateLimit-Reset": "30"}, None),
        (403, {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": f"{WALL + 60:.0f}"}, 60),
        (429, {"X-RateLimit-Reset": "30"}, 30),
        (429, {"X-RateLimit-Reset-After": "1.5"}, 1.5),
        (429, {"RateLimit-Remaining": "0", "RateLimit-Reset": "50"}, 50),
        (429, {"RateLimit": "limit=100, remaining=0, reset=50"}, 50),
        (429, {"RateLimit": '"default";r=0;t=50'}, 50),
        (429, {"RateLimit": '"hour";r=9;t=900, "burst";r=0;t=20, "day";r=0;t=5000'}, 5000),
        (503, {"X-RateLimit-Remaining": "12", "X-RateLimit-Reset": "3000"}, 0),
        (420, {}, 0),
        (529, {}, 0),
        (429, {"X-Retry-After": "30"}, 30),
        (429, {"Retry-After-Ms": "2500"}, 2.5),
        (429, {"X-Ms-Retry-After-Ms": "20"}, 1),
    ],
)
def test_all_forms_of_rate_limit_response_are_recognized(status: int, headers: dict, seconds: float):
    """0 is a rate limit without a delay; None is a rejection for another reason."""
    assert requested_delay_s(status, lambda name: headers.get(name, ""), wall=WALL) == seconds


def test_absolute_time_is_relative_to_the_servers_clock():
    """The server's clock is an hour slow, and its date means one minute from now."""
    waits = retry_after_s("Wed, 21 Oct 2015 06:29:00 GMT", date="Wed, 21 Oct 2015 06:28:00 GMT", wall=WALL)

    assert waits == 60.0


@pytest.mark.slow
@given(st.text(), st.text())
def test_delay_is_bounded_for_any_input(value: str, date: str):
    seconds = retry_after_s(value, date=date, wall=WALL)

    assert seconds is None or 0 < seconds <= RETRY_AFTER_S_MAX


@pytest.mark.parametrize(
    ("name", "value", "seconds"),
    [
        ("X-RateLimit-Reset", "30000", 300),
        ("X-Rate-Limit-Reset", "30000", 300),
        ("X-RateLimit-Reset", "30", 30),
        ("X-RateLimit-Reset", "30000s", 30000),
        ("X-RateLimit-Reset", f"{WALL + 30000:.0f}", 30000),
        ("RateLimit-Reset", "30000", 30000),
        ("Retry-After", "30000", 30000),
    ],
)
def test_only_a_duration_that_may_be_in_milliseconds_is_doubted(name: str, value: str, seconds: float) -> None:
    assert requested_delay_s(429, lambda one: value if one == name else "", wall=WALL, doubtful_max_s=300) == seconds
