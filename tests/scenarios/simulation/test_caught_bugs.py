"""A bug that pydrm survives fails a seed, but not the test of an app's handler."""

import gc

import pytest

from pydrm.core.command_table import COMMANDS
from pydrm.core.commands.nodes import Renew
from pydrm.engine.disk.restore import restored
from pydrm.handlers.webhook.sender import Sender
from pydrm.system.bugs import collect_bugs, record_bug
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.faults import live


@pytest.mark.smoke
@pytest.mark.plants_bug
@pytest.mark.parametrize("place", ["engine", "decider", "journal", "mailbox"])
def test_caught_bug_is_collected(monkeypatch: pytest.MonkeyPatch, place: str):
    def broken(*_: object) -> None:
        raise KeyError("planted")

    with collect_bugs() as bugs, SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(1.0)
        replica = cluster.nodes["a"]._replica
        if place == "engine":
            replica._participant.tick = broken
        elif place == "decider":
            monkeypatch.setitem(COMMANDS, Renew, COMMANDS[Renew]._replace(decider=broken))
        elif place == "journal":
            replica._storage.outbox._journal.write = broken
        else:
            replica._participant._app.post(broken)
        cluster.run(1.0)

    [bug] = bugs
    assert "broken" in bug
    assert bug.endswith("KeyError('planted')")


@pytest.mark.plants_bug
def test_one_crash_of_a_built_in_kind_fails_the_seed(monkeypatch: pytest.MonkeyPatch):
    def crash_once(*_: object):
        monkeypatch.undo()
        return restored(None, None)

    monkeypatch.setattr(Sender, "send", crash_once)

    [violation] = live(0, profile="webhooks", seconds=5).violations

    assert violation.startswith("a bug in restored")


@pytest.mark.plants_bug
def test_caught_bug_does_not_fail_the_run_of_an_app():
    def set_up(manager, host) -> None:
        host.app.call_soon(record_bug, KeyError("planted"))

    with collect_bugs() as bugs:
        assert live(0, seconds=1, set_up=set_up).violations == []
    assert bugs == ["a bug: KeyError('planted')"]


@pytest.mark.smoke
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_abandoned_cluster_is_no_bug():
    with collect_bugs() as bugs, SimulatedCluster(2, nodes=1) as cluster:
        SimulatedCluster(1, nodes=1).run(1.0)
        cluster.nodes["a"].host.app.call_soon(gc.collect)
        cluster.run(0.1)

        assert cluster.verify() == bugs == []
