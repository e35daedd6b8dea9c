"""`pydrm` never ends in a traceback, however its standard streams are set up."""

import subprocess
import sys
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.core.state.records.resource import Resource
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served


@pytest.mark.slow
@pytest.mark.parametrize(("redirection", "code"), [("", 0), (">&-", 0), ("2>&-", 0), ("> /dev/full", 1), ("| true", 0)])
def test_no_stdout_condition_causes_a_traceback(redirection: str, code: int) -> None:
    if "full" in redirection and not Path("/dev/full").exists():
        pytest.skip("this system has no /dev/full")
    manager = FakeManager()
    manager.kept["東京"] = Resource("東京", kind="feed")

    with served(manager) as url:
        line = f"PYTHONIOENCODING=ascii '{sys.executable}' -m pydrm resources --admin {url} {redirection}"
        ended = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=False)

    assert (ended.returncode, "Traceback" in ended.stderr, "Exception" in ended.stderr) == (code, False, False)
    if not redirection:
        assert "\\u6771\\u4eac" in ended.stdout


@pytest.mark.slow
@pytest.mark.parametrize("words", ["--version", "--help", "status --help"])
def test_help_and_version_cause_no_traceback_on_broken_stdout(words: str) -> None:
    full = "/dev/full" if Path("/dev/full").exists() else "/dev/null"
    line = f"'{sys.executable}' -m pydrm {words} > {full}; '{sys.executable}' -m pydrm {words} | true"

    ended = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=False)

    assert "Traceback" not in ended.stderr
    assert "Exception" not in ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize("words", ["add -", "send r1 -", "webhooks publish orders -"])
def test_closed_stdin_is_treated_as_empty(words: str) -> None:
    manager = FakeManager()
    manager.kept["r1"] = Resource("r1", kind="feed")

    with served(manager) as url:
        line = f"'{sys.executable}' -m pydrm {words} --admin {url} <&-"
        ended = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=False)

    assert "Traceback" not in ended.stderr


def test_non_utf_8_argument_is_not_a_valid_id(unanswered: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["remove", "btc\udcff", "--admin", unanswered]) == Exit.INVALID

    assert capsys.readouterr().err == "pydrm remove: id: must be the id of a resource, not 'btc\\udcff'\n"


def test_the_port_alone_names_a_node_on_this_machine(capsys: pytest.CaptureFixture[str]) -> None:
    with served(FakeManager()) as url:
        assert main(["nodes", "--admin", url.rpartition(":")[2], "--timeout", "5s"]) == Exit.OK
