"""AddResources and RemoveResources: accepted, rejected, repeated, and during a handoff."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.resources import AddResources, RemoveResources
from pydrm.core.machine import Outcome
from pydrm.core.state.records.assignments import Assignment, Holder, Phase
from pydrm.core.state.records.definitions import Record
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import Cluster, add, changed_by, cluster, define, rejected, remove

# --- adding ----------------------------------------------------------------------------------------------------------


def test_an_added_resource_has_a_holder_in_the_same_step():
    """One log entry defines the resource, places it and gives it a token."""
    machine = cluster("a")

    response = machine.do(add("r1", url="ws://one"))

    record = machine.record("r1")
    assert response == Done(created=1)
    assert record == Record(define("r1", "ws://one"), record.revision)
    assert machine.assignment("r1") == Assignment(
        "r1", 0, Phase.HELD, holder=Holder("a", 1, machine.token("r1"), record.revision)
    )


def test_a_resource_that_is_added_before_any_node_joins_waits_for_the_first():
    """Adding needs no living node."""
    machine = cluster()
    machine.apply(add("r1"))
    assert machine.phase("r1") is Phase.WAITING

    machine.join("a")

    assert machine.holder("r1") == "a"


def test_each_resource_of_a_command_gets_a_token_of_its_own():
    """Tokens are unique in the whole cluster, not just for one resource."""
    machine = cluster("a", "b", resources=["r1", "r2", "r3"])

    assert len({machine.token(name) for name in ("r1", "r2", "r3")}) == 3


def test_empty_add_succeeds():
    assert cluster("a").apply(AddResources(())) == Outcome(Done(), ())


def test_adding_the_same_definition_again_changes_nothing():
    """Add is idempotent, with or without a request id."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    before = machine.digest

    outcome = machine.apply(add("r1", "r2"))

    assert outcome == Outcome(Done(unchanged=2), ())
    assert machine.digest == before


@pytest.mark.parametrize("if_absent", [False, True])
def test_a_resource_named_twice_in_one_command_is_refused_and_none_is_added(if_absent: bool):
    """The command is atomic, and it is unclear which definition was meant."""
    machine = cluster("a")
    before = machine.digest
    twice = (define("r1"), define("r2", "ws://one"), define("r2", "ws://two"))

    outcome = machine.apply(AddResources(twice, if_absent))

    assert outcome == Outcome(Rejected(Reason.INVALID, "named twice in one command: r2"), ())
    assert machine.digest == before


@pytest.mark.parametrize("weight", [0, -1, 1_000_001])
def test_invalid_weight_rejects_the_whole_batch(weight: int):
    """The proposer should have validated it. If it did not, the command is rejected."""
    machine = cluster("a", checked=False)
    before = machine.digest

    outcome = machine.apply(AddResources((define("r1"), define("r2", weight=weight))))

    assert rejected(outcome) is Reason.INVALID
    assert machine.digest == before


def test_malformed_command_is_rejected_and_changes_nothing():
    """A bug in a decider becomes the same rejection on every node, and no node stops."""
    machine = cluster("a", resources=["r1"])
    before = machine.digest

    outcome = machine.apply(RemoveResources(ids=None))  # type: ignore[arg-type]

    assert rejected(outcome) is Reason.BUG
    assert machine.digest == before


def test_a_command_of_an_unknown_class_is_refused():
    """The codec cannot produce one, but `apply` still handles it."""
    outcome = cluster("a").apply("add everything")  # type: ignore[arg-type]

    assert outcome == Outcome(Rejected(Reason.INVALID, "unknown command str"), ())


def test_if_absent_keeps_an_existing_definition():
    """The resources in a configuration file are added at each start, and must not undo later changes."""
    machine = cluster("a", resources=["r1"], url="ws://changed-since")
    before = machine.digest

    outcome = machine.apply(add("r1", url="ws://from-the-file", if_absent=True))

    assert outcome == Outcome(Done(unchanged=1), ())
    assert machine.digest == before


def test_if_absent_adds_resources_that_do_not_exist():
    """Only existing ones are left alone."""
    machine = cluster("a", resources=["r1"])

    assert machine.do(add("r1", "r2", if_absent=True)) == Done(created=1, unchanged=1)
    assert machine.holder("r2") == "a"


# --- updating --------------------------------------------------------------------------------------------------------


def test_update_reopens_the_resource_on_the_same_node():
    """The holder closes the old handle before any node opens the new one. In a tie the last holder gets it."""
    machine = cluster("a", "b", resources=["r1", "r2"], url="ws://one")
    former = machine.claim("r2")

    response = machine.do(add("r2", url="ws://two"))

    assert response == Done(updated=1)
    assert machine.assignment("r2") == Assignment("r2", 0, Phase.RELEASING, holder=former)
    machine.release("r2")
    record = machine.record("r2")
    assert record.definition == define("r2", "ws://two") and record.revision > former.revision
    assert machine.claim("r2") == Holder("b", 2, machine.token("r2"), record.revision)
    assert machine.token("r2") > former.token


def test_a_second_update_while_the_first_is_being_released_needs_no_second_release():
    """The next handle is opened for the newest definition."""
    machine = cluster("a", resources=["r1"], url="ws://one")
    machine.apply(add("r1", url="ws://two"))
    revision = machine.record("r1").revision

    response = machine.do(add("r1", url="ws://three"))

    assert response == Done(updated=1)
    assert machine.record("r1").revision > revision
    machine.release("r1")
    assert machine.phase("r1") is Phase.HELD
    assert machine.claim("r1").revision == machine.record("r1").revision


def test_an_update_of_a_waiting_resource_takes_effect_when_it_is_placed():
    """It has no holder that would have to close it."""
    machine = cluster()
    machine.apply(add("r1", url="ws://one"))
    ticket = machine.assignment("r1").ticket

    assert machine.do(add("r1", url="ws://two", weight=7)) == Done(updated=1)
    assert machine.assignment("r1") == Assignment("r1", 0, Phase.WAITING, weight=7, ticket=ticket)


def test_going_back_to_the_former_definition_is_an_update_too():
    """The handle may already be open for the intermediate definition."""
    machine = cluster("a", resources=["r1"], url="ws://one")
    machine.apply(add("r1", url="ws://two"))

    assert machine.do(add("r1", url="ws://one")) == Done(updated=1)
    machine.release("r1")
    assert machine.record("r1").definition == define("r1", "ws://one")


def test_weight_of_a_new_definition_applies_once_it_is_placed():
    """The old weight counts until the holder has released it."""
    machine = cluster("a", "b", resources=["r1"])

    machine.apply(add("r1", url="ws://two", weight=5))
    assert machine.assignment("r1").weight == 1
    machine.release("r1")

    assert machine.assignment("r1").weight == 5
    assert machine.loads() == {"a": 5, "b": 0}


def test_weight_only_update_applies_immediately_without_reopening():
    """No handler reads the weight, so the resource stays open under the same token and revision."""
    machine = cluster("a", "b", resources=["r1"])
    claim, revision = machine.claim("r1"), machine.record("r1").revision

    assert machine.do(add("r1", weight=5)) == Done(updated=1)

    assert (machine.phase("r1"), machine.claim("r1")) == (Phase.HELD, claim)
    assert machine.record("r1") == Record(define("r1", weight=5), revision)
    assert machine.loads() == {"a": 5, "b": 0}


def test_weight_update_can_trigger_rebalancing():
    """The heavy resource stays, and the ones beside it move."""
    machine = cluster("a", "b", resources=["r1", "r2", "r3", "r4"])

    machine.apply(add("r1", weight=3))

    assert machine.settle() == ["r3"]
    assert machine.loads() == {"a": 3, "b": 3}


def test_overlap_flag_changes_without_reopening():
    """It matters only at the next move."""
    machine = cluster("a", resources=["r1"])
    claim = machine.claim("r1")

    machine.apply(add("r1", overlap=True))

    assert (machine.phase("r1"), machine.claim("r1")) == (Phase.HELD, claim)


# --- removing --------------------------------------------------------------------------------------------------------


def test_a_removed_resource_stays_until_its_holder_reports_that_it_is_closed():
    """The id stays taken as long as a node may have a handle."""
    machine = cluster("a", resources=["r1", "r2"])
    holder = machine.claim("r1")

    response = machine.do(remove("r1"))

    assert response == Done(removed=1)
    assert machine.assignment("r1") == Assignment("r1", 0, Phase.REMOVING, holder=holder)
    machine.release("r1")
    assert dict(machine.state.records).keys() == {"r2"}
    assert dict(machine.state.assignments).keys() == {("r2", 0)}


def test_a_removed_resource_without_a_holder_is_gone_at_once():
    """There is no node to wait for."""
    machine = cluster()
    machine.apply(add("r1"))

    assert machine.do(remove("r1")) == Done(removed=1)
    assert (dict(machine.state.records), dict(machine.state.assignments)) == ({}, {})


def test_removing_a_missing_resource_succeeds_and_reports_it():
    machine = cluster("a", resources=["r1"])

    assert machine.do(remove("nothing", "r1", "nil")) == Done(removed=1, missing=("nothing", "nil"))


def test_a_name_that_comes_twice_in_one_removal_counts_once():
    machine = cluster("a", resources=["r1"])

    assert machine.do(remove("r1", "r1", "nil", "nil")) == Done(removed=1, missing=("nil",))


def test_removing_again_while_it_is_being_removed_changes_nothing():
    """The release that is under way is the only one that is needed."""
    machine = cluster("a", resources=["r1"])
    machine.apply(remove("r1"))
    before = machine.digest

    assert machine.apply(remove("r1")).changes == ()
    assert machine.digest == before


def test_a_resource_that_is_being_released_can_be_removed():
    """The release continues, and then the resource is deleted."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.drain("a")
    assert machine.phase("r1") is Phase.RELEASING

    machine.apply(remove("r1"))
    machine.release("r1")

    assert "r1" not in machine.state.records


def test_a_removal_is_finished_by_the_death_of_the_holder():
    """A dead incarnation has no handle."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.apply(remove("r1"))

    machine.expire("a")

    assert "r1" not in machine.state.records
    assert machine.held() == {"r2": "b"}


# --- adding while it is being removed --------------------------------------------------------------------------------


def removing() -> Cluster:
    machine = cluster("a", "b", resources=["r1", "r2"], url="ws://one")
    machine.apply(remove("r1"))
    return machine


def test_an_add_during_the_removal_becomes_the_next_definition():
    """The new holder opens only after the old one has closed."""
    machine = removing()
    former = machine.claim("r1")

    response = machine.do(add("r1", url="ws://two", weight=2))

    assert response == Done(created=1)
    assert machine.assignment("r1") == Assignment("r1", 0, Phase.REMOVING, holder=former)
    assert machine.record("r1").following == define("r1", "ws://two", weight=2)
    machine.release("r1")
    assert machine.record("r1") == Record(define("r1", "ws://two", weight=2), machine.record("r1").revision)
    assert machine.record("r1").revision > former.revision
    assert machine.assignment("r1").weight == 2
    assert machine.token("r1") > former.token


@pytest.mark.parametrize("if_absent", [False, True])
def test_same_definition_can_be_readded_during_removal(if_absent: bool):
    """For the app the resource is absent already, and a new handle is opened for it."""
    machine = removing()
    former = machine.claim("r1")

    assert machine.do(add("r1", url="ws://one", if_absent=if_absent)) == Done(created=1)
    machine.release("r1")

    assert machine.claim("r1").revision > former.revision
    assert machine.record("r1").definition == define("r1", "ws://one")


def test_a_second_add_during_the_removal_replaces_the_first():
    """The newest definition wins."""
    machine = removing()
    machine.apply(add("r1", url="ws://two"))

    assert machine.do(add("r1", url="ws://three")) == Done(updated=1)
    assert machine.record("r1").following == define("r1", "ws://three")


def test_the_same_add_during_the_removal_changes_nothing():
    """Add is idempotent here too."""
    machine = removing()
    machine.apply(add("r1", url="ws://two"))
    before = machine.digest

    assert machine.do(add("r1", url="ws://two")) == Done(unchanged=1)
    assert machine.do(add("r1", url="ws://other", if_absent=True)) == Done(unchanged=1)
    assert machine.digest == before


def test_second_removal_discards_the_pending_definition():
    machine = removing()
    machine.apply(add("r1", url="ws://two"))

    assert machine.do(remove("r1")) == Done(removed=1)
    assert machine.record("r1").following is None
    machine.release("r1")
    assert "r1" not in machine.state.records


def test_holder_death_activates_the_pending_definition():
    """A release and a death complete a removal in the same way."""
    machine = removing()
    machine.apply(add("r1", url="ws://two"))

    machine.expire("a")

    assert machine.holder("r1") == "b"
    assert machine.record("r1").definition == define("r1", "ws://two")


def test_a_command_touches_no_resource_that_it_does_not_name():
    """The cost is in proportion to the changes: an add to a settled cluster changes one assignment."""
    machine = cluster("a", "b", "c", resources=[f"x{number}" for number in range(30)])

    assert changed_by(machine.apply(add("new"))) == ["new"]
    assert changed_by(machine.apply(remove("new"))) == ["new"]


def test_records_are_never_mutated_after_being_read():
    """Records are frozen, so a reader on another thread keeps the record as it was."""
    machine = cluster("a", resources=["r1"])
    seen = machine.assignment("r1")
    kept = replace(seen)

    machine.apply(remove("r1"))

    assert seen == kept
    with pytest.raises(AttributeError):
        seen.phase = Phase.HELD  # type: ignore[misc]
