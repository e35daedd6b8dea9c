"""Release and Report commands: accepted, rejected and repeated."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.handles import HandleRef, HandleReport, Release, Report
from pydrm.core.machine import Outcome
from pydrm.core.state.changes import AssignmentChanged, Cause
from pydrm.core.state.records.assignments import Assignment, Condition, Phase
from pydrm.core.state.responses import Done, Reason
from tests.core.build import add, called, cluster, opening_at_b, rejected, release


def report(node: str, incarnation: int, resource: str, token: int, condition: Condition, detail: str = "") -> Report:
    return Report(node, incarnation, (HandleReport(resource, 0, token, condition, detail),))


# --- Release ---------------------------------------------------------------------------------------------------------


def test_release_assigns_the_next_holder_in_the_same_step():
    """A planned move leaves a gap of only one command."""
    machine = cluster("a", resources=["r1", "r2"])
    machine.join("b")
    token = machine.token("r2")

    outcome = machine.apply(release("a", 1, ("r2", token)))

    assert outcome.response == Done()
    assert (machine.phase("r2"), machine.holder("r2")) == (Phase.HELD, "b")
    assert machine.token("r2") > token
    assert [c.cause for c in outcome.changes if isinstance(c, AssignmentChanged)] == [Cause.RELEASED, Cause.PLACED]


def test_many_handles_are_released_in_one_command():
    """Each release in the batch is handled independently."""
    machine = cluster("a", "b", resources=["r1", "r2", "r3", "r4"])
    machine.drain("a")
    handles = [(name, machine.token(name)) for name in ("r1", "r3")]

    machine.apply(release("a", 1, *handles, ("nothing", 1), ("r2", machine.token("r2"))))

    assert machine.held() == {"r1": "b", "r2": "b", "r3": "b", "r4": "b"}


@pytest.mark.parametrize("times", [2, 3])
def test_release_is_idempotent(times: int):
    """A node proposes it until the state shows it, and sometimes once more."""
    machine = cluster("a", resources=["r1", "r2"])
    machine.join("b")
    again = release("a", 1, ("r2", machine.token("r2")))
    machine.apply(again)
    before = machine.digest

    for _ in range(times - 1):
        assert machine.apply(again) == Outcome(Done(), ())
    assert machine.digest == before


def test_a_handle_that_is_named_twice_in_one_release_counts_once():
    """The second one is stale by the time it is applied."""
    machine = cluster("a", "b", resources=["r1"])
    machine.drain("a")
    token = machine.token("r1")

    machine.apply(release("a", 1, ("r1", token), ("r1", token)))

    assert machine.holder("r1") == "b"


def test_a_release_under_a_former_token_does_not_touch_the_present_holder():
    """A late duplicate of an earlier release must not take the resource from its new holder."""
    machine = cluster("a", resources=["r1"], url="ws://one")
    late = release("a", 1, ("r1", machine.token("r1")))
    machine.apply(add("r1", url="ws://two"))
    machine.apply(late)
    machine.apply(add("r1", url="ws://three"))
    assert machine.phase("r1") is Phase.RELEASING
    before = machine.digest

    machine.apply(late)

    assert machine.digest == before


def test_release_by_a_non_holder_is_ignored():
    """Knowing the token is not enough."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.drain("a")
    before = machine.digest

    assert machine.apply(release("b", 2, ("r1", machine.token("r1")))) == Outcome(Done(), ())
    assert machine.digest == before


def test_unrequested_release_is_accepted_and_the_resource_is_reassigned():
    """A node never reopens under a token it has released, so the resource would otherwise stay closed."""
    machine = cluster("a", "b", resources=["r1"])
    token = machine.token("r1")

    machine.apply(release("a", 1, ("r1", token)))

    assert machine.phase("r1") is Phase.HELD
    assert machine.token("r1") > token


def test_release_of_another_slot_is_ignored():
    """Assignments are keyed by resource and slot."""
    machine = cluster("a", "b", resources=["r1"])
    machine.drain("a")

    machine.apply(Release("a", 1, (HandleRef("r1", 1, machine.token("r1")),)))

    assert machine.phase("r1") is Phase.RELEASING


def test_a_release_by_a_dead_incarnation_is_refused():
    """Expired or superseded: other nodes hold its resources already."""
    machine = cluster("a", "b", "c", resources=["r1", "r2", "r3"])
    machine.drain("a")
    token = machine.token("r1")
    machine.expire("a")
    machine.restart("b")
    before = machine.digest

    assert rejected(machine.apply(release("a", 1, ("r1", token)))) is Reason.EXPIRED
    assert rejected(machine.apply(release("b", 2, ("r2", machine.token("r2"))))) is Reason.SUPERSEDED
    assert machine.digest == before


def test_holder_keeps_the_resource_when_the_target_gives_up():
    """With overlap nothing is lost if the new holder cannot open it."""
    machine = opening_at_b()
    held = machine.claim("r2")
    machine.drain("b")

    machine.release_target("r2")

    assert machine.assignment("r2") == Assignment("r2", 0, Phase.HELD, holder=held)


# --- Report ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("condition", [Condition.OPEN, Condition.RETRYING, Condition.FAILED, Condition.STUCK])
def test_a_report_is_kept_with_the_holder_and_moves_nothing(condition: Condition):
    """Every node can read the condition of a handle. A report alone never starts a move."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    claim = machine.claim("r1")

    outcome = machine.apply(report("a", 1, "r1", claim.token, condition, "because"))

    reported = Assignment("r1", 0, Phase.HELD, holder=replace(claim, condition=condition, detail="because"))
    assert outcome == Outcome(Done(), (AssignmentChanged(reported, Cause.REPORTED),))
    assert machine.assignment("r1") == reported


def test_report_does_not_make_nodes_reload_the_definition():
    """Each node applies a report for each resource that opens, so this is a large part of a start."""
    machine = cluster("a", resources=["r1"], checked=False)

    for_an_add = called(machine, add("r2"))
    for_a_report = called(machine, report("a", 1, "r1", machine.claim("r1").token, Condition.OPEN))

    assert "requirements_of" in for_an_add
    assert "requirements_of" not in for_a_report


def test_the_same_report_again_changes_nothing():
    """Only changes are written."""
    machine = cluster("a", resources=["r1"])
    opened = report("a", 1, "r1", machine.token("r1"), Condition.OPEN)
    machine.apply(opened)
    before = machine.digest

    assert machine.apply(opened) == Outcome(Done(), ())
    assert machine.digest == before


@pytest.mark.parametrize("token", [0, 1, 10_000])
def test_a_report_under_another_token_is_ignored(token: int):
    """The report is about a stale or unknown handle."""
    machine = cluster("a", resources=["r1"])
    before = machine.digest

    assert machine.apply(report("a", 1, "r1", token, Condition.OPEN)) == Outcome(Done(), ())
    assert machine.apply(report("a", 1, "nothing", token, Condition.OPEN)) == Outcome(Done(), ())
    assert machine.digest == before


def test_a_report_by_a_dead_incarnation_is_refused():
    """An expired node's view is out of date."""
    machine = cluster("a", "b", resources=["r1"])
    token = machine.token("r1")
    machine.expire("a")

    assert rejected(machine.apply(report("a", 1, "r1", token, Condition.OPEN))) is Reason.EXPIRED


def test_a_new_holder_starts_with_nothing_reported():
    """The condition belongs to one handle, not to the resource."""
    machine = cluster("a", "b", resources=["r1"])
    machine.apply(report("a", 1, "r1", machine.token("r1"), Condition.RETRYING, "refused"))

    machine.expire("a")

    assert (machine.claim("r1").condition, machine.claim("r1").detail) == (Condition.OPENING, "")


def test_with_overlap_the_holder_has_to_close_when_the_target_has_it_open():
    """Two nodes hold it for a moment, and there is no moment without a holder."""
    machine = opening_at_b()
    holder, target = machine.claim("r2"), machine.target("r2")

    machine.open_target("r2")

    opened = replace(target, condition=Condition.OPEN)
    assert machine.assignment("r2") == Assignment("r2", 0, Phase.RELEASING, holder=holder, target=opened)
    machine.release("r2")
    assert machine.assignment("r2") == Assignment("r2", 0, Phase.HELD, holder=opened)


@pytest.mark.parametrize("condition", [Condition.RETRYING, Condition.FAILED])
def test_with_overlap_the_holder_keeps_the_resource_if_the_target_fails_to_open_it(condition: Condition):
    """The holder keeps it until the target succeeds."""
    machine = opening_at_b()

    machine.apply(report("b", 2, "r2", machine.target("r2").token, condition, "refused"))

    assert (machine.phase("r2"), machine.holder("r2")) == (Phase.OPENING, "a")
    assert machine.target("r2").condition is condition
