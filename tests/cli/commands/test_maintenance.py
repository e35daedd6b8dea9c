"""The maintenance commands, against a fake node that records its requests."""

import json

import pytest

from pydrm import Resource
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.client.client import Client
from pydrm.results import LeftRow
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served


def left(id: str, *, goes_on: bool) -> LeftRow:
    return {"id": id, "goes_on": goes_on, "why": "b has not closed it" if goes_on else "no other node may hold it"}


def test_a_node_is_cordoned_until_it_is_uncordoned(capsys: pytest.CaptureFixture[str]):
    manager = FakeManager()

    with served(manager) as url:
        assert main(["cordon", "b", "--admin", url, "--timeout", "3"]) == Exit.OK
        assert manager.cordons == {"b": "cordoned"}
        assert "b is cordoned; to undo: pydrm uncordon b" in capsys.readouterr().out
        assert main(["uncordon", "b", "--admin", url, "--json"]) == Exit.OK

    assert manager.cordons == {}
    assert json.loads(capsys.readouterr().out) == {"uncordoned": "b"}
    assert manager.timeouts == [3.0, 10.0]


def test_a_drain_waits_until_the_node_holds_nothing(capsys: pytest.CaptureFixture[str]):
    manager = FakeManager()
    manager.left = [left(id, goes_on=True) for id in ("r1", "r2", "r3")]

    with served(manager) as url:
        assert main(["drain", "b", "--admin", url]) == Exit.OK

    assert manager.cordons == {"b": "drained"}
    assert "b is drained and cordoned" in capsys.readouterr().out


def test_drain_lists_the_remaining_resources(capsys: pytest.CaptureFixture[str]):
    manager = FakeManager()
    manager.left = [left("r1", goes_on=False)]

    with served(manager) as url:
        assert main(["drain", "b", "--admin", url]) == Exit.TIMEOUT
        assert capsys.readouterr().err == "b still holds 1 resource:\n  r1: no other node may hold it\n"
        assert main(["drain", "b", "--admin", url, "--json"]) == Exit.TIMEOUT

    assert json.loads(capsys.readouterr().out) == {"drained": "b", "left": manager.left}


def test_client_reports_drain_progress():
    manager = FakeManager()
    manager.left = [left(id, goes_on=True) for id in ("r1", "r2", "r3")]
    counts: list[int] = []

    with served(manager) as url:
        assert Client(url).drain("b", on_progress=counts.append) == []

    assert counts == [3, 2, 1]


def test_the_exit_code_of_a_plan_says_whether_stopping_is_safe(capsys: pytest.CaptureFixture[str]):
    manager = FakeManager()

    with served(manager) as url:
        assert main(["plan", "--without", "b", "--admin", url]) == Exit.OK
        first, *_, last = capsys.readouterr().out.splitlines()
        assert first == "b would hand over 2 resources: 1 to a, 1 to c"
        assert last == "stopping b is safe, unless another voter's disk hangs, which this command cannot see"
        manager.problems = ["no majority would be left"]
        assert main(["plan", "--without", "b", "--admin", url]) == Exit.UNSAFE

    assert "problem: no majority would be left\nstopping b is not safe\n" in capsys.readouterr().out


def test_a_resource_is_moved_to_a_named_node(capsys: pytest.CaptureFixture[str]):
    manager = FakeManager()

    with served(manager) as url:
        assert main(["move", "r1", "b", "--admin", url]) == Exit.OK

    assert manager.moved == [("r1", "b")]
    assert capsys.readouterr().out == "moving r1 to b\n"


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (["plan", "--without", "b"], "btc cannot hand over 320 waiting messages, which a move loses\n"),
        (["drain", "b"], "warning: btc cannot hand over 320 waiting messages, which a move loses\n"),
        (["release", "btc", "--reason", "stuck"], "hands nothing over, so it loses 320 waiting messages\n"),
        (["why", "btc"], "next step:    the oldest message is retried in 4 s\n"),
    ],
    ids=["plan", "drain", "release", "why"],
)
def test_command_says_what_becomes_of_waiting_messages(capsys: pytest.CaptureFixture[str], command, text):
    manager = FakeManager()
    manager.kept, manager.backlogs, manager.losing = {"btc": Resource("btc", kind="websocket")}, {"btc": 320}, ["btc"]

    with served(manager) as url:
        main([*command, "--admin", url])

    assert text in "".join(capsys.readouterr())


def test_release_warns_of_the_loss_before_it_asks_the_cluster(capsys: pytest.CaptureFixture[str]):
    manager = FakeManager()
    manager.kept, manager.backlogs, manager.losing = {"btc": Resource("btc", kind="websocket")}, {"btc": 320}, ["btc"]

    with served(manager) as url:
        main(["release", "btc", "--reason", "stuck", "--token", "9", "--admin", url])

    errors = capsys.readouterr().err
    assert errors.index("loses 320 waiting messages") < errors.index("was not released")
