from __future__ import annotations

import json
import os
import shutil

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.core.state.records.resource import Resource
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served


@pytest.fixture
def manager() -> FakeManager:
    """A cluster with a hundred resources, of which the last one is paused."""
    manager = FakeManager()
    manager.kept = {f"r{number:02}": Resource(f"r{number:02}", kind="websocket") for number in range(100)}
    manager.paused["r99"] = "maintenance"
    manager.budgets.limits["api.example.com"] = {"connections": 50}
    return manager


def test_one_screen_has_everything_and_what_is_not_open_comes_first(
    manager: FakeManager, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "get_terminal_size", lambda: os.terminal_size((120, 50)))

    with served(manager) as url:
        assert main(["top", "--once", "--admin", url]) == Exit.OK

    lines = capsys.readouterr().out.splitlines()
    assert len(lines) <= 50
    for part in ("cluster ", "api.example.com", "evt_8"):
        assert any(part in line for line in lines)
    resources = [line.split()[0] for line in lines if "websocket" in line]
    assert resources[:2] == ["r99", "r00"]
    assert lines[-1] == f"and {100 - len(resources)} more: pydrm resources"


def test_as_json_it_is_all_listings(manager: FakeManager, capsys: pytest.CaptureFixture[str]) -> None:
    with served(manager) as url:
        assert main(["top", "--once", "--json", "--admin", url]) == Exit.OK

    shown = json.loads(capsys.readouterr().out)
    assert shown["status"] == manager.status()
    assert [len(shown[name]) for name in ("budgets", "failed", "resources")] == [1, 2, 100]
