"""Overlap, where a resource asks for it: open at the new holder first, then close at the old one."""

from pydrm.core.commands.resources import Place
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.responses import Done
from tests.core.build import add, begun, cluster, numbered


def test_with_overlap_the_target_counts_and_the_holder_does_not():
    """Load is counted as it will be after the move, so a slow move is not started twice."""
    machine = cluster("a", resources=numbered(10), overlap=True)

    machine.join("b")

    assert machine.loads() == {"a": 5, "b": 5}
    assert len(begun(machine)) == 5
    assert machine.apply(Place()).changes == ()


def test_with_overlap_a_move_ends_with_the_same_counts_as_without():
    """Opening first changes the order of events, not where things go."""
    counts = []
    for overlap in (False, True):
        machine = cluster("a", "b", resources=numbered(31), overlap=overlap)
        machine.join("c")
        moved = machine.settle()
        counts.append((machine.counts(), len(moved)))

    assert counts[0] == counts[1] == ([11, 10, 10], 10)


def test_with_overlap_an_update_opens_the_new_definition_beside_the_old_one():
    """The same node, two tokens: the old handle is closed when the new one is open."""
    machine = cluster("a", "b", resources=["r1", "r2"], url="ws://one", overlap=True)
    old = machine.claim("r1")

    response = machine.do(add("r1", url="ws://two", overlap=True))

    assert response == Done(updated=1)
    assert (machine.phase("r1"), machine.claim("r1")) == (Phase.OPENING, old)
    new = machine.target("r1")
    assert (new.node, new.incarnation, new.revision) == ("a", 1, machine.record("r1").revision)
    machine.open_target("r1")
    assert machine.phase("r1") is Phase.RELEASING
    machine.release("r1")
    assert (machine.phase("r1"), machine.token("r1")) == (Phase.HELD, new.token)


def test_with_overlap_an_update_at_a_draining_node_is_an_ordinary_release():
    """There is no point in opening anything new on a node that leaves."""
    machine = cluster("a", "b", resources=["r1"], url="ws://one", overlap=True)
    machine.drain("a")
    assert machine.phase("r1") is Phase.OPENING
    machine.expire("b")
    assert machine.phase("r1") is Phase.RELEASING

    machine.apply(add("r1", url="ws://two", overlap=True))

    assert (machine.phase("r1"), machine.assignment("r1").target) == (Phase.RELEASING, None)


def test_with_overlap_a_new_weight_applies_once_the_old_handle_is_gone():
    """The weight of the held definition counts, however it came to be held."""
    machine = cluster("a", "b", resources=["r1", "r2"], overlap=True)

    machine.apply(add("r1", overlap=True, weight=5))
    machine.settle()

    assert machine.assignment("r1").weight == 5
    assert machine.loads() == {"a": 5, "b": 1}


def test_with_overlap_abandoning_the_new_handle_also_releases_the_old_definition():
    """The resource is released and opened anew, at the present revision."""
    machine = cluster("a", resources=["r1"], url="ws://one", overlap=True, checked=False)
    machine.apply(add("r1", url="ws://two", overlap=True))

    machine.release_target("r1")
    machine.settle()

    assert machine.phase("r1") is Phase.HELD
    assert machine.claim("r1").revision == machine.record("r1").revision
