"""Validation of budget limits."""

import pytest

from pydrm.config.budget_limits import budget_of, checked_group, host_in
from pydrm.config.config import Config
from pydrm.errors import ConfigurationError


@pytest.mark.parametrize(
    ("limits", "field"),
    [
        ({}, "connects_per_second"),
        ({"connections": None}, "connects_per_second"),
        ({"connections": 0}, "connections"),
        ({"connections": 2.5}, "connections"),
        ({"connections": True}, "connections"),
        ({"sessions_per_day": -1}, "sessions_per_day"),
        ({"connects_per_second": 0}, "connects_per_second"),
        ({"connects_per_second": float("nan")}, "connects_per_second"),
        ({"requests_per_second": "7"}, "requests_per_second"),
        ({"request_per_second": 7}, "request_per_second"),
    ],
)
def test_an_invalid_limit_is_refused_by_name(limits: dict[str, object], field: str) -> None:
    with pytest.raises(ConfigurationError) as refused:
        budget_of("g", limits)

    assert refused.value.field == field


@pytest.mark.parametrize("group", ["", "g" * 257, "a\tb", 7, None])
def test_an_invalid_name_of_a_group_is_refused(group: object) -> None:
    with pytest.raises(ConfigurationError):
        checked_group(group, "group")


def test_budgets_of_a_configuration_are_tables_by_group() -> None:
    """Errors name the group and the limit."""
    names = {"cluster": "orders", "node": "a"}
    config = Config.load(**names, budgets={"api.example.com": {"connections": 3}})
    assert config.budgets == (budget_of("api.example.com", {"connections": 3}),)

    for budgets, field in (
        ([], "budgets"),
        ({"g": 7}, "budgets.g"),
        ({"g": {"connections": 0}}, "budgets.g.connections"),
        ({"g": {"conections": 1}}, "budgets.g.conections"),
    ):
        with pytest.raises(ConfigurationError) as refused:
            Config.load(**names, budgets=budgets)
        assert refused.value.field == field


@pytest.mark.parametrize(
    ("name", "host"),
    [
        ("https://API.example.com/v1?key=1", "api.example.com"),
        ("api.example.com:443", "api.example.com"),
        ("API.example.com.", "api.example.com"),
        ("[::1]:443", "::1"),
        ("LOCALHOST", "localhost"),
        ("Feeds", ""),
        ("feeds:eu", ""),
        ("all feeds", ""),
        ("http://[", ""),
    ],
)
def test_host_is_extracted_from_a_budget_name(name: str, host: str) -> None:
    assert host_in(name) == host
