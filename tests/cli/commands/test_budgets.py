"""`pydrm budgets`, against the admin API of a fake manager."""

import json

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from tests.admin.fake_manager import FakeManager, minority
from tests.cli.served import served


def test_budgets_are_set_shown_and_removed(capsys: pytest.CaptureFixture[str]) -> None:
    """New limits replace all limits that the group had."""
    manager = FakeManager()
    with served(manager) as url:
        there = ["--admin", url]
        assert main(["budgets", "set", "api.example.com", "--connections", "10", *there]) == Exit.OK
        limits = ["--connections", "5", "--connects-per-second", "2.5"]
        assert main(["budgets", "set", "api.example.com", *limits, *there]) == Exit.OK
        assert manager.budgets.limits == {"api.example.com": {"connections": 5, "connects_per_second": 2.5}}
        capsys.readouterr()

        assert main(["budgets", *there]) == Exit.OK
        shown = capsys.readouterr().out.splitlines()
        assert main(["budgets", "remove", "api.example.com", *there]) == Exit.OK

    assert shown[0].split() == [
        "GROUP",
        "RESOURCES",
        "CONNECTS/S",
        "CONNECTIONS",
        "PER",
        "NODE",
        "REQUESTS/S",
        "SESSIONS/DAY",
        "HELD",
        "BACK",
    ]
    assert shown[1].split() == ["api.example.com", "4", "2.5", "3", "of", "5"]
    assert manager.budgets.limits == {}


def test_setting_a_budget_prints_the_limits_that_are_gone(capsys: pytest.CaptureFixture[str]) -> None:
    manager = FakeManager()
    manager.budgets.limits = {"g": {"connections": 10, "requests_per_second": 2.5}}
    with served(manager) as url:
        assert main(["budgets", "set", "g", "--connections", "5", "--admin", url]) == Exit.OK
        printed = capsys.readouterr().out
        assert main(["budgets", "set", "g", "--connections", "6", "--json", "--admin", url]) == Exit.OK

    assert printed == "set the budget of g; limits removed: requests_per_second (was 2.5)\n"
    assert json.loads(capsys.readouterr().out) == {"set": "g", "not_limited_any_more": []}


def test_json_prints_the_node_response_unchanged(capsys: pytest.CaptureFixture[str]) -> None:
    manager = FakeManager()
    manager.budgets.limits = {"g": {"sessions_per_day": 300}}
    with served(manager) as url:
        assert main(["budgets", "--json", "--admin", url]) == Exit.OK

    assert json.loads(capsys.readouterr().out) == manager.budgets.list()


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (["set", "g"], Exit.INVALID, "a budget needs at least one limit"),
        (["set", "g", "--connections", "0"], Exit.INVALID, "connections: must be a whole number from 1"),
        (["set", "g", "--requests-per-second", "-1"], Exit.INVALID, "requests_per_second: must be a number above 0"),
        (["remove", "g"], Exit.CONFLICT, "'g' has no budget"),
    ],
)
def test_an_invalid_limit_is_refused_by_name(
    arguments: list[str], code: Exit, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with served(FakeManager()) as url:
        assert main(["budgets", *arguments, "--admin", url]) == code

    assert words in capsys.readouterr().err


def test_nothing_is_set_without_quorum() -> None:
    with served(minority()) as url:
        assert main(["budgets", "set", "g", "--connections", "1", "--admin", url]) == Exit.NO_MAJORITY


def test_the_group_that_is_limited_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    with served(FakeManager()) as url:
        assert main(["budgets", "set", "https://API.example.com/v1", "--connections", "1", "--admin", url]) == Exit.OK

    assert capsys.readouterr().out == "set the budget of api.example.com\n"


def test_third_party_cooldown_can_be_ended(capsys: pytest.CaptureFixture[str]) -> None:
    manager = FakeManager()
    manager.budgets.held_back = {"api.example.com"}
    manager.budgets.limits = {"api.example.com": {"held_back": {"seconds": 29.213, "reason": "refused with 429"}}}
    with served(manager) as url:
        assert main(["budgets", "--admin", url]) == Exit.OK
        assert "for another 30 s: refused with 429" in capsys.readouterr().out

        assert main(["budgets", "resume", "api.example.com", "--admin", url]) == Exit.OK
        assert capsys.readouterr().out.startswith("api.example.com is no longer held back; resources that it rejected")

        assert main(["budgets", "resume", "api.example.com", "--admin", url]) == Exit.CONFLICT
        assert "'api.example.com' is not held back" in capsys.readouterr().err
