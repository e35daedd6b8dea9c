"""How long resources have been unheld, and which moves were aborted."""

from types import SimpleNamespace

from pydrm import Resource
from pydrm.agent.move_log import AbortedMoves, MoveLog, MoveTracker
from pydrm.core.codec import definition_of
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, Holder, Phase
from pydrm.core.state.records.definitions import Record


def test_longest_waiting_resource_determines_the_duration():
    moves = MoveTracker("a", MoveLog("a"))
    held = Holder("a", 1, token=7, revision=1)
    assert moves.unheld_s(100.0) == 0

    moves.record(Assignment("r1", 0, Phase.WAITING), Cause.ADDED, 100.0)
    moves.record(Assignment("r2", 0, Phase.WAITING), Cause.ADDED, 110.0)
    moves.record(Assignment("r1", 0, Phase.WAITING), Cause.UPDATED, 115.0)
    assert moves.unheld_s(120.0) == 20

    moves.record(Assignment("r1", 0, Phase.HELD, holder=held), Cause.PLACED, 121.0)
    assert moves.unheld_s(125.0) == 15

    moves.dropped(("r2", 0))
    assert moves.unheld_s(130.0) == 0


def test_snapshot_does_not_reset_the_wait_time():
    moves = MoveTracker("a", MoveLog("a"))
    moves.record(Assignment("r1", 0, Phase.WAITING), Cause.ADDED, 100.0)

    moves.restored([("r2", 0), ("r1", 0)], 110.0)

    assert moves.unheld_s(120.0) == 20


def test_move_that_is_aborted_within_a_snapshot_is_logged(caplog):
    """Both its start and its end may reach a node only through snapshots."""
    move_log = MoveLog("a")
    aborted = AbortedMoves("a", move_log, is_stopping=lambda: False)
    holder, target = Holder("a", 1, token=7, revision=1), Holder("b", 1, token=8, revision=1)
    record = Record(definition_of(Resource("r", kind="job", overlap=True)), revision=1)
    state = SimpleNamespace(records={"r": record}, assignments={})

    for phase, next_holder in (Phase.OPENING, target), (Phase.HELD, None), (Phase.HELD, None):
        state.assignments["r", 0] = Assignment("r", 0, phase, holder=holder, target=next_holder)
        aborted.restored(state, {("r", 0)}, incarnation=1)
        move_log.tell(0, at_once=True)

    assert [(record.event_name, record.token) for record in caplog.records] == [("resource.move_aborted", 7)]
