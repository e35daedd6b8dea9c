"""Features of all listings: filters, repetition and the no-quorum warning."""

import json
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.core.state.records.resource import Resource
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served

LISTINGS = [["resources"], ["nodes"], ["budgets"], ["webhooks", "failed"], ["history"]]


def cluster(*, has_majority: bool = True) -> FakeManager:
    manager = FakeManager(has_majority=has_majority)
    for id, kind in (("btc-usd", "websocket"), ("btc-eur", "http_poll"), ("eth-usd", "websocket")):
        manager.kept[id] = Resource(id, kind=kind)
    manager.paused["eth-usd"] = "maintenance"
    return manager


@pytest.mark.parametrize(
    ("arguments", "ids"),
    [
        ([], ["btc-usd", "btc-eur", "eth-usd"]),
        (["btc*"], ["btc-usd", "btc-eur"]),
        (["btc-usd"], ["btc-usd"]),
        (["--kind", "websocket"], ["btc-usd", "eth-usd"]),
        (["--state", "paused"], ["eth-usd"]),
        (["--state", "paused", "--state", "open", "*usd"], ["btc-usd", "eth-usd"]),
        (["--holder", "a"], ["btc-usd", "btc-eur", "eth-usd"]),
        (["--holder", "-"], []),
    ],
)
def test_resources_are_selected(arguments: list[str], ids: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with served(cluster()) as url:
        assert main(["resources", *arguments, "--json", "--admin", url]) == Exit.OK

    assert [row["id"] for row in json.loads(capsys.readouterr().out)] == ids


def test_a_state_that_does_not_exist_is_refused() -> None:
    """Otherwise a typo would look like an empty list."""
    with pytest.raises(SystemExit):
        main(["resources", "--state", "opne"])


@pytest.mark.parametrize("listing", LISTINGS)
def test_listing_without_quorum_warns_on_stderr(listing: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with served(cluster(has_majority=False)) as url:
        assert main([*listing, "--json", "--admin", url]) == Exit.OK

    output = capsys.readouterr()
    json.loads(output.out)
    assert output.err == "no quorum: showing the last state known to node a\n"


@pytest.mark.parametrize("listing", [["status"], *LISTINGS])
def test_a_listing_is_repeated_until_it_is_interrupted(
    listing: list[str], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    waits = []

    def sleep(seconds: float) -> None:
        waits.append(seconds)
        if len(waits) == 3:
            raise KeyboardInterrupt

    monkeypatch.setattr("pydrm.cli.listing.time.sleep", sleep)
    with served(cluster()) as url:
        assert main([*listing, "--admin", url]) == Exit.OK
        once = capsys.readouterr().out
        assert main([*listing, "--watch", "--admin", url]) == 130

    assert capsys.readouterr().out == f"{once}\n" * 3


def test_repeated_file_listing_survives_file_errors(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node may replace its certificate while somebody watches it."""
    pytest.importorskip("cryptography")
    assert main(["certs", "init", "--cluster", "orders", "--dir", str(tmp_path)]) == Exit.OK
    file = tmp_path / "ca.pem"
    good = file.read_bytes()
    contents = iter([b"", good])

    def sleep(seconds: float) -> None:
        content = next(contents, None)
        if content is None:
            raise KeyboardInterrupt
        file.write_bytes(content)

    monkeypatch.setattr("pydrm.cli.listing.time.sleep", sleep)
    capsys.readouterr()
    assert main(["certs", "show", str(file)]) == Exit.OK
    once = capsys.readouterr().out

    assert main(["certs", "show", "--watch", str(file)]) == 130

    output = capsys.readouterr()
    assert output.out == f"{once}\n" * 2
    assert output.err.startswith(f"{file}")


@pytest.mark.parametrize("listing", [["wal", "inspect"], ["snapshot"]])
def test_an_empty_data_directory_is_watched_until_it_has_something(
    listing: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def sleep(seconds: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("pydrm.cli.listing.time.sleep", sleep)

    assert main([*listing, "--watch", str(tmp_path)]) == 130

    assert " found in " in capsys.readouterr().err


def test_a_change_is_not_repeated() -> None:
    assert main(["nodes", "--watch", "remove", "b"]) == Exit.USAGE


def test_a_listing_says_why_a_node_has_not_joined(capsys: pytest.CaptureFixture[str]) -> None:
    manager = FakeManager(has_majority=False)
    manager.protocol["in_force"], manager.problem = 0, "the cluster is not formed yet"
    with served(manager) as url:
        assert main(["resources", "--admin", url]) == Exit.OK

    assert capsys.readouterr().err == "node a has no state yet: the cluster is not formed yet\n"
