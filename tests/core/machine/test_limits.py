"""Each step is bounded. `Place` continues the work, with the same final result as an unbounded step."""

import pytest

from pydrm.core.commands.handles import HandleRef, Release
from pydrm.core.commands.resources import Place
from pydrm.core.decide.placement.placement import STEP_ASSIGNMENTS_MAX, unfinished
from pydrm.core.state.records.assignments import Phase
from tests.core.build import Cluster, add, changed_by, cluster, numbered, remove

MANY = 3 * STEP_ASSIGNMENTS_MAX


def go_on(machine: Cluster) -> int:
    """Propose `Place` until no work is left, as a leader does. Return the number of proposals."""
    times = 0
    while unfinished(machine.state):
        outcome = machine.apply(Place())
        assert outcome.changes, "unfinished, and yet Place does nothing"
        times += 1
    return times


def phases(machine: Cluster, phase: Phase) -> int:
    return sum(assignment.phase is phase for assignment in machine.state.assignments.values())


@pytest.mark.slow
def test_expiry_reassigns_one_batch_and_place_does_the_rest():
    """A node with a million resources must not stop the log of the cluster when it dies."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)
    assert machine.counts() == [MANY, MANY]

    first = machine.expire("a")

    assert len(changed_by(first)) == STEP_ASSIGNMENTS_MAX
    assert unfinished(machine.state)
    assert go_on(machine) == 2
    assert machine.loads() == {"b": 2 * MANY}
    assert phases(machine, Phase.HELD) == 2 * MANY


@pytest.mark.slow
def test_remaining_resources_keep_their_dead_holder_until_reassigned():
    """It is not forgotten: `Index.dead` names the incarnation until all its resources are taken from it."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)

    machine.expire("a")

    assert len(machine.state.held_by("a", 1)) == MANY - STEP_ASSIGNMENTS_MAX
    assert list(machine.state.index.dead) == [("a", 1)]
    go_on(machine)
    assert machine.state.held_by("a", 1) == []
    assert list(machine.state.index.dead) == []


@pytest.mark.slow
def test_any_command_continues_pending_placement():
    """The stages run after each command, so a busy cluster makes progress without `Place`."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)
    machine.expire("a")

    for _ in range(2 * MANY):
        machine.apply(remove("nothing"))

    assert not unfinished(machine.state)
    assert phases(machine, Phase.HELD) == 2 * MANY


def test_adding_more_than_the_limit_at_once_places_all_in_several_steps():
    """A log entry can add more resources than one step places."""
    machine = cluster("a", "b", "c", checked=False)

    machine.apply(add(*numbered(MANY + 1)))
    assert phases(machine, Phase.WAITING) == MANY + 1 - STEP_ASSIGNMENTS_MAX
    go_on(machine)

    assert phases(machine, Phase.WAITING) == 0
    assert machine.counts() == [501, 500, 500]


def test_join_starts_one_batch_of_moves_and_place_starts_the_rest():
    """The total is the minimum that balances the load."""
    machine = cluster("a", resources=numbered(MANY), checked=False)
    go_on(machine)

    machine.join("b")
    assert phases(machine, Phase.RELEASING) == STEP_ASSIGNMENTS_MAX
    go_on(machine)

    assert phases(machine, Phase.RELEASING) == MANY // 2


@pytest.mark.slow
def test_drain_starts_moves_in_batches():
    """Nothing else is moved meanwhile."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)

    machine.drain("a")
    assert phases(machine, Phase.RELEASING) == STEP_ASSIGNMENTS_MAX
    go_on(machine)

    assert phases(machine, Phase.RELEASING) == MANY
    assert all(a.holder.node == "a" for a in machine.state.assignments.values() if a.phase is Phase.RELEASING)


@pytest.mark.slow
def test_resources_are_taken_from_a_dead_node_in_the_order_of_their_tokens():
    """By token, so that a replica that read a snapshot takes them in the same order."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)
    oldest = [key[0] for key in machine.state.held_by("a", 1)][:STEP_ASSIGNMENTS_MAX]

    assert changed_by(machine.expire("a")) == oldest


@pytest.mark.slow
def test_a_node_that_restarts_gets_its_own_resources_back_step_by_step():
    """A node that replaces its own former process gets its resources back in batches, and nothing else moves."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)
    before = machine.held()

    machine.restart("a")
    go_on(machine)

    assert machine.held() == before
    assert phases(machine, Phase.HELD) == 2 * MANY
    assert {machine.claim(name).incarnation for name, node in before.items() if node == "a"} == {3}


def excluded_everywhere_then_many(others: int) -> Cluster:
    """
    a is the only node. The first resource in the queue was taken from it by force, and b's *others* are to be placed.
    """
    machine = cluster("a", "b", checked=False)
    machine.apply(add("barred"))
    machine.force("barred")
    while machine.loads()["b"] < others:
        machine.apply(add(*numbered(100, prefix=f"x{len(machine.state.records):04}-")))
    machine.settle()
    machine.expire("b")
    return machine


@pytest.mark.slow
@pytest.mark.parametrize("others", [MANY, MANY + 7])
def test_a_resource_without_a_candidate_does_not_keep_others_from_being_placed(others: int):
    """It waits at the head of the queue, and those behind it need not wait with it."""
    machine = excluded_everywhere_then_many(others)

    go_on(machine)

    waiting = [a.resource for a in machine.state.assignments.values() if a.phase is Phase.WAITING]
    assert waiting == ["barred"]


@pytest.mark.slow
def test_more_unplaceable_resources_than_one_batch_do_not_block_others():
    """All resources of a node were taken from it by force, and there is no other node."""
    machine = cluster("a", checked=False)
    names = numbered(STEP_ASSIGNMENTS_MAX + 1)
    machine.apply(add(*names))
    go_on(machine)
    for name in names:
        machine.force(name)

    machine.apply(add("new"))
    go_on(machine)

    assert machine.holder("new") == "a"


@pytest.mark.slow
def test_releases_in_one_command_are_placed_in_several_steps():
    """An entry holds as many releases as fit, and all of them get a holder."""
    machine = cluster("a", "b", resources=numbered(2 * MANY), checked=False)
    go_on(machine)
    machine.drain("a")
    go_on(machine)
    keys = machine.state.held_by("a", 1)

    machine.apply(Release("a", 1, tuple(HandleRef(name, 0, machine.token(name)) for name, _ in keys)))
    assert phases(machine, Phase.WAITING) == MANY - STEP_ASSIGNMENTS_MAX
    go_on(machine)

    assert machine.loads() == {"a": 0, "b": 2 * MANY}


@pytest.mark.slow
def test_small_requests_do_little_pending_work():
    """Hundreds of them may be in one entry of the log, while a dead node's resources are taken over."""
    machine = cluster("a", resources=numbered(MANY))
    machine.join("b")
    machine.expire("a")
    left = len(machine.state.held_by("a", 1))

    for number in range(10):
        machine.apply(add(f"late-{number}"))

    assert left - len(machine.state.held_by("a", 1)) <= STEP_ASSIGNMENTS_MAX
    while unfinished(machine.state):
        machine.apply(Place())
    assert set(machine.held().values()) == {"b"}
