"""Cordoned and drained nodes: placement, retained resources and rebalancing."""

from collections.abc import Iterator

import pytest

from pydrm.core.commands.nodes import Cordon, Uncordon
from pydrm.core.decide.placement import placement, stop_plan
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.sections import Section
from pydrm.core.snapshot import take
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened
from pydrm.core.state.records.assignments import Assignment
from pydrm.core.state.responses import Done, Reason
from pydrm.core.state.state import State
from tests.core.build import add, numbered, rejected, remove, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster


def cordoned(*names: str, nodes: int = 3, resources: int = 9, drains: bool = False) -> TimedCluster:
    built = timed_cluster(nodes, resources=resources)
    for name in names:
        assert built.do(Cordon(name, drains)) == Done(updated=1)
    return built


def test_cordoned_node_keeps_its_resources_and_gets_no_new_ones():
    built = cordoned("b")

    built.apply(add(*numbered(30, "new")))

    assert built.loads() == {"a": 18, "b": 3, "c": 18}
    assert built.settle() == []


def test_a_cordon_outlives_a_restart_of_the_node():
    """The node comes back empty, and a dead node's resources go to the others."""
    built = cordoned("b")

    built.restart("b")
    built.apply(add(*numbered(30, "new")))
    built.crash("c")
    built.settle()

    assert built.loads() == {"a": 39, "b": 0}


def test_rebalancing_is_delayed_after_uncordon():
    built = cordoned("b")
    built.restart("b")
    built.even()

    assert built.do(Uncordon("b")) == Done(updated=1)

    assert built.settle() == []
    assert built.loads()["b"] == 0
    built.even()
    assert built.counts() == [3, 3, 3]


def test_load_is_balanced_across_uncordoned_nodes():
    built = cordoned("b")
    built.restart("c")

    built.even()

    assert sorted(built.loads().items()) == [("a", 3), ("b", 3), ("c", 3)]


def test_killed_drained_node_counts_as_a_graceful_departure():
    """Otherwise it would be marked as flapping after the third time in ten minutes."""
    built = cordoned("b", drains=True)
    built.settle()
    for _ in range(3):
        built.crash("b")
        built.start("b")

    built.apply(Uncordon("b"))
    built.even()

    assert built.counts() == [3, 3, 3]


@pytest.mark.parametrize("drains", [False, True])
def test_cordoned_node_is_used_if_no_other_node_is_eligible(drains: bool):
    """That is better than leaving the resource unassigned."""
    built = cordoned("b", drains=drains)

    for name in ("a", "c"):
        built.crash(name)
    built.settle()

    assert built.loads() == {"b": 9}
    built.start("a")
    built.settle()
    assert built.loads()["b"] == (0 if drains else 9)


def test_stopping_node_hands_over_to_a_cordoned_node_as_a_last_resort():
    built = cordoned("b", nodes=2, resources=4)

    built.drain("a")
    built.settle()

    assert built.loads() == {"a": 0, "b": 4}


def test_drained_node_hands_over_its_resources_and_stays_a_member():
    built = cordoned("b", drains=True)

    built.settle()

    assert sorted(built.loads().items()) == [("a", 5), ("b", 0), ("c", 4)]
    rows = [row for row in built.state.history.since(0) if row.cause is Cause.DRAINED]
    assert [(row.happened, row.node) for row in rows] == [(Happened.MOVES, "b")] * 3


def test_drained_node_keeps_resources_if_only_cordoned_nodes_are_eligible():
    built = cordoned("a", "c")
    built.apply(Cordon("b", drains=True))

    assert built.settle() == []
    assert built.loads() == {"a": 3, "b": 3, "c": 3}


def test_unassigned_resource_prefers_a_cordoned_node_to_a_drained_one():
    built = cordoned("a", drains=True)
    built.settle()
    built.apply(Cordon("c"))

    built.crash("b")
    built.settle()

    assert built.loads() == {"a": 0, "c": 9}


def test_a_cordon_ends_a_drain_that_is_under_way(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(placement, "STEP_ASSIGNMENTS_MAX", 5)
    built = cordoned("b", resources=60, drains=True)
    began = built.state.index.load["b"]

    built.apply(Cordon("b"))
    built.settle()

    assert 0 < built.state.index.load["b"] == began < 20


def test_failing_resource_does_not_move_to_a_cordoned_node():
    """During a third-party outage, all its resources would otherwise move there."""
    built = cordoned("b", resources=1)
    for _ in range(2):
        built.give_up("r0000")
        built.settle()

    assert built.held() == {}
    assert list(built.state.quarantined) == ["r0000"]


def test_only_known_nodes_are_cordoned():
    built = timed_cluster()

    assert rejected(built.apply(Cordon("bb"))) is Reason.NOT_FOUND
    assert rejected(built.apply(Uncordon("bb"))) is Reason.NOT_FOUND
    assert built.do(Uncordon("b")) == Done(unchanged=1)


def test_cordons_require_protocol_2():
    old = timed_cluster(protocol=1)

    assert rejected(old.apply(Cordon("b"))) is Reason.UNSUPPORTED
    assert Section.CORDONS not in take(old.state).head.counts


def test_cordons_survive_in_snapshots_and_count_in_the_digest():
    built = cordoned("b")

    again = through_bytes(built.state)

    assert again.cordons == built.state.cordons != {}
    assert again.digest == built.state.digest != timed_cluster(resources=9).digest


def test_removed_resource_is_not_counted_in_a_departure(monkeypatch: pytest.MonkeyPatch):
    """A request thread reads the state while the engine modifies it."""
    built = timed_cluster(3, resources=9)
    mine = [resource for resource, node in built.held().items() if node == "a"]
    held = stop_plan._held

    def one_is_removed_then(state: State, node: str) -> list[Assignment]:
        found = held(state, node)
        built.apply(remove(mine[0]))
        built.release(mine[0])
        return found

    monkeypatch.setattr(stop_plan, "_held", one_is_removed_then)

    leaving = stop_plan.departure(built.state, "a")

    assert sorted(one.assignment.resource for one in leaving) == mine[1:]


def test_uncordon_is_safe_while_another_thread_selects_a_node():
    """The agent does this to find free connection slots. An error there would stop the node."""

    class EndsMeanwhile(dict[str, object]):
        def __iter__(self) -> Iterator[str]:
            names = list(super().__iter__())
            self.clear()
            return iter(names)

    built = cordoned("b")
    built.state.cordons = EndsMeanwhile(built.state.cordons)

    assert list(Candidates(built.state).nodes) == ["a", "b", "c"]


def test_plan_tolerates_records_that_another_thread_has_removed():
    built = timed_cluster(resources=1)
    assignment, blockers = built.assignment("r0000"), stop_plan.Blockers(built.state, built.holder("r0000"))
    built.apply(remove("r0000"))
    built.settle()

    assert blockers.to(assignment) == "it has just been removed"
    assert not stop_plan.drain_continues(built.state, "forgotten")
