"""Truncation of error and third-party text before it is written to the log."""

import pytest

from pydrm.agent.reports.truncation import Errors, message_of, shown
from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX


class Mute(Exception):
    def __str__(self) -> str:
        raise ValueError("no")


@pytest.mark.parametrize(
    ("text", "as_shown"),
    [
        ("", ""),
        ("refused", "refused"),
        ("café \U0001f600", "café \U0001f600"),
        ("no file \udcff", "no file ?"),
        ("\ud83d\ude00", "??"),
        ("é" * 1000, "é" * REASON_CHARACTERS_MAX),
        ("gone\r\n2031-05-01 ERROR forged", "gone 2031-05-01 ERROR forged"),
        ("\x1b[2Jgone", "\\x1b[2Jgone"),
        ("\x1b" * REASON_CHARACTERS_MAX, ("\\x1b" * REASON_CHARACTERS_MAX)[:REASON_CHARACTERS_MAX]),
    ],
)
def test_reported_text_is_short_and_encodable(text: str, as_shown: str) -> None:
    assert shown(text) == as_shown
    assert shown(text).encode().decode() == as_shown


@pytest.mark.parametrize("remedy", ["set address_guard", "set data_dir; to accept that, set it to :memory:"])
@pytest.mark.parametrize("cause", ["x" * 190, "x; " + "y" * 5000, "\x1b" * 60])
def test_truncated_text_keeps_its_remedy(cause, remedy):
    text = shown(f"skipped: {cause}; {remedy}")

    assert len(text) == REASON_CHARACTERS_MAX
    assert text.startswith("skipped: ")
    assert text.endswith(f"…; {remedy}")
    assert shown(text) == text


def test_error_with_a_broken_str_is_still_reported() -> None:
    assert message_of(Mute()) == "(str() failed: ValueError)"
    assert message_of(OSError("no file \udcff")) == "no file ?"


def told(*texts: str) -> str:
    errors = Errors()
    for text in texts:
        errors.record(text)
    return str(errors)


def test_each_error_is_listed_once_with_the_total_failure_count():
    assert told("connection refused") == "1 failure: connection refused"
    assert told("connection refused", "HTTP 503", "connection refused") == "3 failures: connection refused, HTTP 503"


def test_error_summary_is_bounded_and_includes_the_newest():
    text = told(*(f"error {number} {'x' * 190}" for number in range(1_000)))

    assert len(text) <= REASON_CHARACTERS_MAX
    assert text.startswith("1000 failures: error 996 x")
    assert all(f"error {number} x" in text for number in (997, 998, 999))
