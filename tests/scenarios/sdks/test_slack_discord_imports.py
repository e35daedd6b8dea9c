"""The error for a missing or outdated Bolt or discord.py."""

import importlib
import sys

import pytest

SDKS = [("slack_bolt", "slack-bolt>=1.31"), ("discord", "discord.py>=2.7")]


@pytest.mark.parametrize(("module", "requirement"), SDKS)
@pytest.mark.parametrize("problem", ["missing", "old"])
def test_error_says_what_to_install(module, requirement, problem, monkeypatch):
    monkeypatch.delitem(sys.modules, f"pydrm.integrations.{module}", raising=False)
    if problem == "missing":
        monkeypatch.setitem(sys.modules, module, None)
    else:
        monkeypatch.setattr("importlib.metadata.version", lambda package: "1.7.3")

    with pytest.raises(ImportError) as raised:
        importlib.import_module(f"pydrm.integrations.{module}")

    assert str(raised.value).endswith(f'pip install "{requirement}"')
