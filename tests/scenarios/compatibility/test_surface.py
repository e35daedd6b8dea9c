"""The released API stays compatible. `surface.json` lists it, and `surface.py` explains how to extend it."""

import json
import pkgutil
import sys

import pytest

from pydrm import Resource, integrations
from pydrm.cli.main import main
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.kinds.described import fields_of
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served
from tests.kinds.tables import KINDS
from tests.scenarios.compatibility.constants import definition_of
from tests.scenarios.compatibility.definitions import RESOURCES, manager_of_all_kinds
from tests.scenarios.compatibility.python_names import INTEGRATIONS, python_facts
from tests.scenarios.compatibility.surface import broken, collected, kept, public


def test_released_api_is_unchanged():
    problems = broken(kept(), collected())

    assert not problems, "\n".join(["what was released has changed:", *problems])


@pytest.mark.parametrize("described", KINDS, ids=lambda described: described.__name__)
def test_the_list_has_a_definition_with_each_field_of_each_kind(described):
    """This includes fields added later, whose names an app may have used for its own values."""
    given = {name for flat in RESOURCES if flat["kind"] == described.KIND for name in flat}

    assert fields_of(described) <= given, (
        "add them to RESOURCES, then run: python -m tests.scenarios.compatibility.surface --keep"
    )


def test_only_documented_names_are_added_to_the_list():
    documented = [
        "pydrm.ResourceManager.add(timeout=)",
        "pydrm.Hold.token",
        "pydrm.ClusterStatus.leader",
        "pydrm.testing.check_handler",
        "pydrm.integrations.oauth.OAuth.__aenter__",
        "pydrm.integrations.oauth.Grant.lock",
        "pydrm.integrations.discord.run(token=)",
        "pydrm.ResourceManager.budgets",
        "pydrm.testing.recorded.RecordedHold.checkpoints",
        "$ pydrm add",
    ]
    internal = [
        "pydrm.Hold.stalled",
        "pydrm.testing.simulation.raft_judge",
        "pydrm.testing.simulation.host.SimHost.starve(seconds=)",
        "pydrm.Hold(lease=)",
    ]

    assert list(public(dict.fromkeys(documented + internal, ""))) == documented


def test_the_list_has_only_documented_names():
    assert kept().keys() - public(kept()).keys() == set()


def test_every_integration_is_collected_without_the_sdks(monkeypatch):
    for sdk in ("aiogram", "discord", "slack_bolt", "slack_sdk", "telegram"):
        monkeypatch.setitem(sys.modules, sdk, None)
    names = [found.name for found in pkgutil.iter_modules(integrations.__path__) if not found.name.startswith("_")]

    facts = dict(python_facts())

    assert {f"pydrm.integrations.{name}" for name in names} == set(INTEGRATIONS)
    assert facts["pydrm.integrations.telegram.run"] == "async function"
    assert facts["pydrm.integrations.telegram.run(1)"] == "build"
    assert facts["pydrm.integrations.aiogram.run(handle_as_tasks=)"] == "True"


def test_breaking_changes_are_reported_and_additions_are_not():
    promised = {
        "drm.add": "function",
        "drm.add(timeout=)": "10",
        "drm.add(id=)": "required",
        "drm.remove": "function",
        "$ pydrm add": "command",
    }
    today = {
        "drm.add": "function",
        "drm.add(timeout=)": "20",
        "drm.add(id=)": "None",
        "drm.add(weight=)": "required",
        "drm.put": "function",
        "drm.put(id=)": "required",
        "$ pydrm add": "command",
        "$ pydrm add --node": "required",
    }

    assert broken(promised, today) == [
        "drm.add(timeout=) is 20, and was 10",
        "drm.remove is gone (it was: function)",
        "drm.add(weight=) is new and required: what calls drm.add without it fails",
        "$ pydrm add --node is new and required: what calls $ pydrm add without it fails",
    ]


@pytest.mark.parametrize("form", ["an array", "a line for each"])
def test_pydrm_add_makes_the_same_definitions_as_an_app(form, tmp_path):
    """A number that is 30 in one place and 30.0 in the other would be another definition."""
    file, node = tmp_path / "resources.json", FakeManager()
    status = node.status() | {"protocol": {"in_force": PROTOCOL}}
    node.status = lambda: status
    lines = [json.dumps(flat) for flat in RESOURCES]
    file.write_text(f"[{','.join(lines)}]" if form == "an array" else "\n".join(lines), encoding="utf-8")

    with served(node) as url:
        assert main(["add", str(file), "--admin", url]) == 0

    manager = manager_of_all_kinds()
    by_app = [definition_of(manager, Resource.from_dict(flat)) for flat in RESOURCES]
    assert [definition_of(manager, resource) for resource in node.kept.values()] == by_app
