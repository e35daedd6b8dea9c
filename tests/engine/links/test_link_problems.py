"""`LinkProblems`: logged once, always shown in the status, and free of terminal control characters."""

import logging

import pytest

from pydrm.engine.links.link_problems import LinkProblems, Problem


class Clock:
    def __init__(self) -> None:
        self.time = 1000.0

    def now(self) -> float:
        return self.time

    def wall(self) -> float:
        return self.now()

    async def sleep(self, seconds: float) -> None:
        raise AssertionError


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_persistent_problem_is_logged_once_a_minute(clock: Clock, caplog: pytest.LogCaptureFixture):
    """Another reason, or another node, gets a line of its own."""
    problems = LinkProblems(clock)
    for second in range(130):
        clock.time = 1000.0 + second
        problems.log(("b", "why"), "refused b: why")
    problems.log(("b", "another"), "refused b: another")
    problems.log(("c", "why"), "refused c: why")

    assert caplog.messages == ["refused b: why"] * 3 + ["refused b: another", "refused c: why"]
    assert {record.levelno for record in caplog.records} == {logging.WARNING}


def test_problem_is_not_logged_again_for_each_new_log_entry(clock: Clock, caplog: pytest.LogCaptureFixture):
    problems = LinkProblems(clock)
    for text in ("b had entry 99", "b had entry 100"):
        problems.log(("b", text), text)

    assert caplog.messages == ["b had entry 99"]


@pytest.mark.costly
def test_logging_is_bounded_for_untrusted_peers_with_changing_names(clock: Clock, caplog: pytest.LogCaptureFixture):
    """Otherwise they could fill the disk."""
    problems = LinkProblems(clock)
    for number in range(10_000):
        problems.log((f"name {number}", "why"), f"refused {number}")
    first = len(caplog.messages)
    clock.time += 61
    problems.log(("b", "why"), "refused b")

    assert first == 256
    assert caplog.messages[-1] == "refused b"


def test_untrusted_text_is_truncated_and_cannot_inject_log_lines(clock: Clock, caplog: pytest.LogCaptureFixture):
    """Nor can it move the cursor, in the log or in the status."""
    problems = LinkProblems(clock)
    text = "refused b: \n2031-01-01 ERROR all is lost\x1b[2J" + "x" * 20_000
    problems.log(("b", "why"), text)
    problems.record("b", Problem(text))

    for shown in (caplog.messages[0], *map(str, problems.current)):
        assert shown.startswith("refused b: ?2031-01-01 ERROR all is lost?[2Jxxx")
        assert len(shown) == 1000


def test_status_shows_the_unresolved_problem_of_each_peer(clock: Clock):
    """Regardless of what was already logged."""
    problems = LinkProblems(clock)
    problems.record("c", Problem("c is wrong"))
    problems.record("b", Problem("b is wrong"))
    problems.record("b", Problem("b is still wrong"))
    seen = [[*map(str, problems.current)], "b" in problems]
    problems.settled("b")
    seen += [[*map(str, problems.current)], "b" in problems]
    problems.settled("b")
    problems.settled("c")
    seen.append(problems.current)

    assert seen == [["b is still wrong", "c is wrong"], True, ["c is wrong"], False, []]
