"""Clients skip a node that is starting or cut off. The command line returns to it if no other node answers."""

import pytest

from pydrm import Client, Resource, Unavailable
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.manager.dispatch import CutOff, NotLoaded
from pydrm.system.admin_requests import ACCEPTS_STALE
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served


def node_with(id, **options):
    manager = FakeManager(**options)
    manager.kept = {id: Resource(id, kind="websocket")}
    return manager


def outdated(error=CutOff, *, has_state=True):
    """Return a node whose queries raise *error*, and whose last known state has the resource "old"."""
    manager = node_with("old", has_majority=False)

    def guarded(query):
        def answer(*arguments, **options):
            if not (has_state and ACCEPTS_STALE.get()):
                raise error("its state may be outdated")
            return query(*arguments, **options)

        return answer

    for name in ("resources", "get", "why", "history"):
        setattr(manager, name, guarded(getattr(manager, name)))
    return manager


@pytest.mark.parametrize("error", [NotLoaded, CutOff])
def test_queries_fail_over_and_never_use_stale_state(error, capsys):
    with served(outdated(error)) as first, served(node_with("new")) as second:
        assert Client([first, second]).get("new") is not None
        assert Client([first, second]).compare(Resource("new", kind="websocket")) == {}
        assert main(["why", "new", "--admin", f"{first},{second}"]) == Exit.OK
        with pytest.raises(Unavailable, match="outdated"):
            Client(first).get("old")

    assert capsys.readouterr().err == ""


def test_command_line_shows_the_last_state_with_a_warning_but_denies_nothing(capsys):
    with served(outdated(NotLoaded, has_state=False)) as empty, served(outdated()) as cut_off:
        admin = ["--admin", f"{empty},{cut_off}"]

        assert main(["resources", *admin]) == Exit.OK
        shown = capsys.readouterr()
        assert "old" in shown.out
        assert shown.err == "no quorum: showing the last state known to node a\n"

        assert main(["why", "new", *admin]) == Exit.NO_MAJORITY
        assert main(["resources", "--admin", empty]) == Exit.NO_MAJORITY
        assert main(["top", "--once", "--admin", empty]) == Exit.OK


def test_watch_outlasts_a_loss_of_quorum():
    manager = outdated()
    manager.given = [("old", "a")]

    with served(manager) as url:
        assert next(Client(url).watch(after=0))["text"] == "assigned to a"


def test_change_is_confirmed_although_queries_still_raise():
    """The response to a change is described by a query, and an error would say that nothing was sent."""
    manager = outdated(NotLoaded)
    manager.has_majority = True

    with served(manager) as url:
        [view] = Client(url).add(Resource("b\N{CYRILLIC SMALL LETTER A}t", kind="websocket"))

    assert view.state == "open"


@pytest.mark.parametrize("error", [NotLoaded, CutOff])
def test_dry_run_compares_with_the_last_state_but_a_client_does_not(error, tmp_path, capsys):
    config = tmp_path / "a.toml"
    config.write_text('[[pydrm.resources]]\nid = "old"\nkind = "websocket"\nurl = "ws://127.0.0.1:9000/"\n')

    with served(outdated(error, has_state=False)) as empty, served(outdated(error)) as url:
        assert main(["apply", str(config), "--dry-run", "--admin", f"{empty},{url}"]) == Exit.OK
        shown = capsys.readouterr()
        assert shown.out == "changed  old: url\n"
        assert shown.err.startswith("no quorum: showing the last state")

        assert main(["apply", str(config), "--dry-run", "--admin", empty]) == Exit.NO_MAJORITY
        with pytest.raises(Unavailable, match="outdated"):
            Client(url).compare(Resource("old", kind="websocket"))
