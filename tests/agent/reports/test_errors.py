"""What a node tells of the failures for which it gives a resource up."""

from __future__ import annotations

from pydrm.agent.reports.errors import Errors
from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX


def told(*texts: str) -> str:
    errors = Errors()
    for text in texts:
        errors.note(text)
    return str(errors)


def test_each_error_is_told_once_with_the_number_of_all_failures():
    assert told("connection refused") == "1 failure: connection refused"
    assert told("connection refused", "HTTP 503", "connection refused") == "3 failures: connection refused, HTTP 503"


def test_long_and_many_errors_stay_short_and_none_hides_the_newest():
    text = told(*(f"error {number} {'x' * 190}" for number in range(1_000)))

    assert len(text) <= REASON_CHARACTERS_MAX
    assert text.startswith("1000 failures: error 996 x")
    assert all(f"error {number} x" in text for number in (997, 998, 999))
