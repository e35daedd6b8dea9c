"""`pydrm settings` and `pydrm upgrade`."""

import json

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.errors import ClusterRefused
from tests.admin.fake_manager import FakeManager, failing
from tests.cli.served import served


def test_a_setting_is_shown_and_changed(capsys: pytest.CaptureFixture[str]) -> None:
    with served(FakeManager()) as url:
        codes = [main(["settings", *words, "--admin", url]) for words in ([], ["set", "lease_ttl", "5s"], ["--json"])]

    output = capsys.readouterr().out
    assert codes == [Exit.OK] * 3
    assert output.startswith("SETTING    VALUE\nlease_ttl  2 s\nSETTING    VALUE\nlease_ttl  5 s\n")
    assert json.loads(output[output.index("{") :]) == {"lease_ttl": 5}


def test_a_value_out_of_range_is_refused_with_the_range(capsys: pytest.CaptureFixture[str]) -> None:
    with served(FakeManager()) as url:
        assert main(["settings", "set", "lease_ttl", "0.1", "--admin", url]) == Exit.INVALID

    assert "lease_ttl: must be from 0.5 to 600 seconds, not '0.1'" in capsys.readouterr().err


def test_an_unknown_setting_is_refused_with_the_known_ones(capsys: pytest.CaptureFixture[str]) -> None:
    with served(FakeManager()) as url:
        assert main(["settings", "set", "lease_tll", "5", "--admin", url]) == Exit.USAGE

    assert "unknown setting 'lease_tll'; valid settings: lease_ttl" in capsys.readouterr().err


def test_upgrade_shows_what_it_waits_for_until_finished(capsys: pytest.CaptureFixture[str]) -> None:
    with served(FakeManager()) as url:
        codes = [main(["upgrade", *words, "--admin", url]) for words in ([], ["finish"], [])]

    assert codes == [Exit.OK] * 3
    assert capsys.readouterr().out.splitlines() == [
        "protocol 1 is active",
        "protocol 2 is pending: b speaks protocol 1",
        "protocol 2 is active",
        "protocol 2 is active",
    ]


def test_upgrade_prints_json(capsys: pytest.CaptureFixture[str]) -> None:
    manager = FakeManager()
    with served(manager) as url:
        assert main(["upgrade", "--json", "--admin", url]) == Exit.OK

    assert json.loads(capsys.readouterr().out) == manager.protocol


def test_an_upgrade_that_cannot_be_finished_is_a_conflict_and_says_why(capsys: pytest.CaptureFixture[str]) -> None:
    with served(failing(ClusterRefused("b speaks protocol 1", reason="unsupported"))) as url:
        assert main(["upgrade", "finish", "--admin", url]) == Exit.CONFLICT

    assert "b speaks protocol 1" in capsys.readouterr().err
