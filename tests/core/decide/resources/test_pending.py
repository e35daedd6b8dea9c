"""Commands for a resource that was removed and added again, while its former holder is still closing it."""

import pytest

from pydrm.core.commands.resources import Move, PauseResources, ResumeResources, SetCheckpoint
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.history import Happened
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.responses import Done, Reason
from tests.core.build import add, rejected, remove, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster

PAUSE, RESUME, SET = PauseResources(("r",), "why"), ResumeResources(("r",)), SetCheckpoint("r", b"set")


def added_again(*before_removal, protocol: int = PROTOCOL) -> TimedCluster:
    machine = timed_cluster(2, protocol=protocol)
    machine.do(add("r", url="old"))
    machine.save("r", b"old")
    for command in (*before_removal, remove("r"), add("r", url="new")):
        machine.do(command)
    assert machine.phase("r") is Phase.REMOVING
    return machine


@pytest.mark.parametrize("end", ["release", "force", "crash"])
def test_paused_definition_is_never_opened(end):
    machine = added_again()

    assert machine.do(PAUSE) == Done(updated=1)
    machine.state = through_bytes(machine.state)
    getattr(machine, end)(machine.holder("r") if end == "crash" else "r")

    record = machine.record("r")
    assert (machine.phase("r"), record.definition.fields, record.suspension.reason) == (Phase.SUSPENDED, b"new", "why")
    assert machine.saved("r") is None


def test_pause_is_in_the_history():
    machine = added_again()

    machine.do(PAUSE)

    row = machine.state.history.of("r")[-1]
    assert (row.happened, row.detail) == (Happened.SUSPENDED, "why")


def test_repeated_pause_and_resume_change_nothing():
    machine = added_again()

    responses = [machine.do(command) for command in (RESUME, PAUSE, PAUSE, RESUME, RESUME)]
    machine.release("r")

    assert responses == [Done(), Done(updated=1), Done(), Done(updated=1), Done()]
    assert machine.phase("r") is Phase.HELD


def test_pause_outlasts_an_edit():
    machine = added_again()

    machine.do(PAUSE)
    machine.do(add("r", url="newer"))
    machine.release("r")

    assert (machine.phase("r"), machine.record("r").definition.fields) == (Phase.SUSPENDED, b"newer")


def test_another_removal_ends_the_pause_and_discards_the_checkpoint():
    machine = added_again()

    for command in (PAUSE, SET, remove("r"), add("r")):
        machine.do(command)
    machine.release("r")

    assert (machine.phase("r"), machine.saved("r")) == (Phase.HELD, None)


@pytest.mark.parametrize("protocol", [9, PROTOCOL])
def test_pause_and_checkpoint_of_the_removed_definition_are_not_inherited(protocol):
    machine = added_again(SET, PAUSE, protocol=protocol)

    machine.do(RaiseProtocol(PROTOCOL))
    machine.release("r")

    assert (machine.phase("r"), machine.saved("r")) == (Phase.HELD, None)


def test_former_webhook_does_not_pause_its_successor():
    machine = added_again()

    assert machine.do(PauseResources(("r",), "410", disabled=True)) == Done(missing=("r",))


def test_set_checkpoint_reaches_the_next_holder_although_the_former_one_saves():
    machine = added_again()

    assert machine.do(SET) == Done(updated=1)
    machine.save("r", b"late")
    machine.release("r")

    assert (machine.phase("r"), machine.saved("r")) == (Phase.HELD, b"set")


def test_move_is_stale_until_it_has_a_holder():
    assert rejected(added_again().apply(Move("r", "b"))) is Reason.STALE


@pytest.mark.parametrize(("protocol", "is_added"), [(9, True), (PROTOCOL, False)])
def test_it_is_absent_under_protocol_9_and_unless_it_was_added_again(protocol, is_added):
    machine = added_again(protocol=protocol)
    if not is_added:
        machine.do(remove("r"))
    before = machine.digest

    assert [machine.do(PAUSE), machine.do(RESUME)] == [Done(missing=("r",))] * 2
    assert [rejected(machine.apply(command)) for command in (SET, Move("r", "b"))] == [Reason.NOT_FOUND] * 2
    assert machine.digest == before
