"""How long resources have been unheld."""

from __future__ import annotations

from pydrm.agent.move_log import MoveLog, MoveTracker
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, Holder, Phase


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
