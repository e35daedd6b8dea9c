"""Manual moves to a chosen node."""

import pytest

from pydrm.core.commands.nodes import Cordon
from pydrm.core.commands.resources import Move, PauseResources
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened
from pydrm.core.state.indexes.assignments import is_movable
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import add, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster


def moved(resource: str = "r0000", node: str = "b", *, resources: int = 9) -> TimedCluster:
    """r0000 starts on node a."""
    built = timed_cluster(resources=resources)
    assert built.holder("r0000") == "a"
    assert built.do(Move(resource, node)) == Done(updated=1)
    return built


def move_blocker(built: TimedCluster, resource: str, node: str) -> tuple[Reason, str]:
    response = built.do(Move(resource, node))
    assert isinstance(response, Rejected)
    return response.reason, response.detail


def test_holder_keeps_the_resource_until_the_target_is_ready():
    built = moved()

    assert (built.phase("r0000"), built.holder("r0000"), built.target("r0000").node) == (Phase.OPENING, "a", "b")
    built.open_target("r0000")
    assert (built.phase("r0000"), built.holder("r0000")) == (Phase.RELEASING, "a")
    built.release("r0000")

    assert (built.phase("r0000"), built.holder("r0000")) == (Phase.HELD, "b")
    rows = [(row.happened, row.cause) for row in built.state.history.of("r0000")]
    assert (Happened.MOVES, Cause.MOVED) in rows


def test_rebalancing_skips_a_manually_moved_resource():
    built = moved()

    also_moved = built.settle()

    assert built.holder("r0000") == "b"
    assert built.counts() == [3, 3, 3]
    assert len(also_moved) == 2
    built.even()
    assert built.holder("r0000") == "b"


def test_manually_moved_overlap_resource_is_unpinned_after_a_holder_change():
    built = timed_cluster()
    built.apply(add("r1", overlap=True))
    built.apply(Move("r1", "b"))
    built.settle()
    assert (built.holder("r1"), is_movable(built.assignment("r1"))) == ("b", False)

    built.apply(Cordon("b", drains=True))
    built.settle()

    assert (built.holder("r1"), is_movable(built.assignment("r1"))) == ("a", True)


def test_manual_moves_can_exceed_a_nodes_fair_share():
    built = timed_cluster(resources=6)
    for resource in list(built.held()):
        built.apply(Move(resource, "b"))
        built.settle()

    assert built.loads() == {"a": 0, "b": 6, "c": 0}
    again = through_bytes(built.state)
    assert again.digest == built.state.digest


def test_manually_moved_resource_is_unpinned_after_a_holder_change():
    built = moved(resources=1)
    built.settle()

    built.restart("b")
    built.start("d")
    built.apply(add("r0001", "r0002", "r0003"))

    assert not built.assignment("r0000").previous


def test_move_is_cancelled_if_the_target_dies():
    built = moved()

    built.crash("b")
    built.settle()

    assert built.holder("r0000") == "a"
    assert not built.assignment("r0000").previous


def test_rejected_move_gives_the_reason():
    built = timed_cluster(nodes=3, resources=9)
    built.apply(Cordon("c"))
    built.apply(PauseResources(("r0001",)))
    built.force("r0002")
    taken_from = built.assignment("r0002").excluded[0].node
    built.resign("b") if taken_from != "b" else built.resign("a")
    stopped = "b" if taken_from != "b" else "a"

    assert move_blocker(built, "rx", "a") == (Reason.NOT_FOUND, "there is no resource 'rx'")
    assert move_blocker(built, "r0000", "x")[0] is Reason.NOT_FOUND
    assert move_blocker(built, "r0000", "c")[1] == "c cannot hold r0000: it is cordoned; to end that: pydrm uncordon c"
    assert move_blocker(built, "r0001", "a")[1] == "r0001 is paused; first: pydrm resume r0001"
    assert "it does not run, or stops" in move_blocker(built, "r0002", stopped)[1]


@pytest.mark.parametrize("phase", ["opening", "releasing"])
def test_resource_cannot_be_moved_during_a_move(phase: str):
    built = moved()
    if phase == "releasing":
        built.open_target("r0000")

    assert move_blocker(built, "r0000", "c") == (Reason.STALE, "r0000 is on its way from a to another node already")


def test_move_to_the_current_holder_pins_the_resource():
    built = timed_cluster(resources=3)
    mine = built.holder("r0000")

    assert built.do(Move("r0000", mine)) == Done(unchanged=1)
    before = built.state.digest
    assert built.do(Move("r0000", mine)) == Done(unchanged=1)
    assert built.state.digest == before
    for resource in ("r0001", "r0002"):
        built.apply(Move(resource, mine))
        built.settle()

    assert built.loads()[mine] == 3
