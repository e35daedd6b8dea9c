"""Operators replace a checkpoint, or resume a failed resource, while a node holds it."""

import pytest

from pydrm.core.commands.handles import HandleRef, HandleReport, Release, Report
from pydrm.core.commands.resources import Move, PauseResources, ResumeResources, SetCheckpoint
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.responses import Done, Reason
from tests.core.build import Cluster, add, rejected, remove, through_bytes
from tests.core.timed_cluster import timed_cluster


def holding(nodes: int = 2, protocol: int = 3) -> Cluster:
    built = timed_cluster(nodes, protocol=protocol)
    built.do(add("r"))
    built.save("r", b"old")
    return built


def report(built: Cluster, condition: Condition) -> None:
    claim = built.claim("r")
    built.do(Report(claim.node, claim.incarnation, (HandleReport("r", 0, claim.token, condition),)))


@pytest.mark.parametrize("is_redefined", [False, True])
def test_saves_in_flight_and_the_release_cannot_overwrite_it(is_redefined: bool) -> None:
    built = holding()
    old = built.claim("r")

    built.do(SetCheckpoint("r", b"set"))
    if is_redefined:
        built.do(add("r", url="ws://other"))
    in_flight = built.save("r", b"late", old)
    built.do(Release(old.node, old.incarnation, (HandleRef("r", 0, old.token, b"last", parting=True),)))

    assert in_flight == Done(missing=(str(old.token),))
    assert (built.saved("r"), built.phase("r")) == (b"set", Phase.HELD)
    assert through_bytes(built.state).digest == built.state.digest
    assert (built.save("r", b"next"), built.saved("r")) == (Done(), b"next")


def test_neither_node_of_a_move_can_overwrite_it() -> None:
    built = holding()
    built.do(Move("r", "b" if built.holder("r") == "a" else "a"))
    holder, target = built.claim("r"), built.target("r")

    built.do(SetCheckpoint("r", b"set"))
    built.save("r", b"holder", holder)
    built.release("r")
    built.save("r", b"target", target)
    built.release("r")

    assert (built.saved("r"), built.phase("r")) == (b"set", Phase.HELD)
    assert built.token("r") > target.token


def test_the_last_checkpoint_is_still_saved_after_a_new_definition() -> None:
    built = holding()

    built.do(add("r", url="ws://other"))

    assert (built.save("r", b"last"), built.saved("r")) == (Done(), b"last")


def test_set_checkpoint_ends_a_quarantine_and_keeps_a_pause() -> None:
    built = holding(nodes=1)
    built.give_up("r")
    built.release("r")
    assert built.phase("r") is Phase.SUSPENDED

    built.do(SetCheckpoint("r", b"first"))
    after_quarantine = built.phase("r")
    built.do(PauseResources(("r",)))
    built.release("r")
    built.do(SetCheckpoint("r", b"second"))

    assert (after_quarantine, built.phase("r"), built.saved("r")) == (Phase.HELD, Phase.SUSPENDED, b"second")


def test_rejections_change_nothing() -> None:
    built, older = holding(), holding(protocol=2)

    assert rejected(older.apply(SetCheckpoint("r", b"set"))) is Reason.UNSUPPORTED
    assert rejected(built.apply(SetCheckpoint("r", b"x" * 4097))) is Reason.INVALID
    built.do(remove("r"))
    assert {rejected(built.apply(SetCheckpoint(id, b"set"))) for id in ("r", "unknown")} == {Reason.NOT_FOUND}
    assert built.saved("r") == older.saved("r") == b"old"


@pytest.mark.parametrize(
    ("protocol", "condition", "phase"),
    [(3, Condition.FAILED, Phase.RELEASING), (2, Condition.FAILED, Phase.HELD), (3, Condition.OPEN, Phase.HELD)],
)
def test_resume_restarts_only_a_failed_resource(protocol: int, condition: Condition, phase: Phase) -> None:
    built = holding(protocol=protocol)
    report(built, condition)

    built.do(ResumeResources(("r",)))

    assert (built.phase("r"), built.saved("r")) == (phase, b"old")
