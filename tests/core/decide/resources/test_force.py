"""ForceRelease: an exception to "one holder", which nodes it excludes, and for how long."""

import pytest

from pydrm.core.commands.resources import ForceRelease
from pydrm.core.state.changes import Audited
from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.audit import AuditEntry
from pydrm.core.state.responses import Done, Reason
from pydrm.core.state.state import AUDIT_ENTRIES_MAX
from tests.core.build import add, changed_by, cluster, opening_at_b, rejected, release, remove


def test_force_revokes_the_holder_immediately_and_is_audited():
    """The exception must be requested explicitly, and its reason is recorded."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    claim = machine.claim("r1")

    outcome = machine.force("r1", "it is stuck")

    entry = AuditEntry(1, "r1", 0, "a", claim.token, "it is stuck")
    assert outcome.response == Done()
    assert Audited(entry) in outcome.changes
    assert dict(machine.state.audit) == {1: entry}
    assert machine.holder("r1") == "b"
    assert machine.token("r1") > claim.token
    assert machine.assignment("r1").excluded == (claim,)


def test_force_with_another_token_is_stale():
    """The app saw another holder. This keeps a repeated command from affecting the next one."""
    machine = cluster("a", "b", "c", resources=["r1"])
    token = machine.token("r1")
    machine.force("r1")
    before = machine.digest

    assert rejected(machine.apply(ForceRelease("r1", 0, token, "again"))) is Reason.STALE
    assert machine.digest == before


def test_force_on_a_resource_that_is_missing_or_not_held_is_refused():
    """There is no holder to take it from."""
    machine = cluster()
    machine.apply(add("r1"))

    assert rejected(machine.apply(ForceRelease("nothing", 0, 1, "why"))) is Reason.NOT_FOUND
    assert rejected(machine.apply(ForceRelease("r1", 1, 1, "why"))) is Reason.NOT_FOUND
    assert rejected(machine.apply(ForceRelease("r1", 0, 0, "why"))) is Reason.STALE


def test_forced_node_is_excluded_until_it_reports_the_handle_closed():
    """It is the only node, and the resource waits all the same: the node may still have the old handle."""
    machine = cluster("a", resources=["r1"])
    claim = machine.claim("r1")
    machine.force("r1")
    assert machine.assignment("r1").excluded == (claim,)
    assert machine.phase("r1") is Phase.WAITING

    machine.apply(release("a", 1, ("r1", claim.token)))

    assert machine.assignment("r1").excluded == ()
    assert machine.holder("r1") == "a"
    assert machine.token("r1") > claim.token


def test_the_end_of_the_incarnation_ends_the_exclusion():
    """A dead process has no handle; its successor may hold the resource."""
    machine = cluster("a", resources=["r1"])
    machine.force("r1")

    machine.restart("a")

    assert machine.assignment("r1").excluded == ()
    assert (machine.holder("r1"), machine.claim("r1").incarnation) == ("a", 2)


def test_expiry_of_the_excluded_incarnation_clears_the_exclusion_after_a_move():
    """Another node holds the resource, and keeps it."""
    machine = cluster("a", "b", resources=["r1"])
    machine.force("r1")
    held = machine.claim("r1")

    machine.expire("a")

    assert machine.assignment("r1") == Assignment("r1", 0, Phase.HELD, holder=held)


def test_a_release_under_another_token_does_not_end_the_exclusion():
    """It is for another handle."""
    machine = cluster("a", resources=["r1"])
    token = machine.token("r1")
    machine.force("r1")

    machine.apply(release("a", 1, ("r1", token + 1), ("r1", token - 1)))

    assert machine.phase("r1") is Phase.WAITING


def test_force_twice_excludes_both():
    """Each of them may still have a handle."""
    machine = cluster("a", "b", "c", resources=["r1"])
    first = machine.claim("r1")
    machine.force("r1")
    second = machine.claim("r1")
    machine.force("r1")

    assert machine.holder("r1") == "c"
    assert machine.assignment("r1").excluded == (first, second)


@pytest.mark.parametrize("excluded", ["r0", "r1"])
def test_a_resource_is_never_moved_to_a_node_that_is_excluded_for_it(excluded: str):
    """The node could not keep it, so the resource would move for ever. Another one moves, or none."""
    machine = cluster("a", "b", resources=["r0", "r1", "r2", "r3"])

    machine.force(excluded)
    machine.settle()

    assert machine.counts() == [2, 2]
    before = machine.digest
    assert machine.settle() == []
    assert machine.digest == before


def test_rebalancing_moves_nothing_if_all_candidates_are_excluded():
    """The load stays unbalanced until the exclusion ends."""
    machine = cluster("a", "b", resources=["r0", "r1"])
    token = machine.token("r1")
    machine.force("r1")
    machine.apply(remove("r0"))
    machine.settle()
    machine.apply(add("r2"))
    machine.force("r2")
    assert machine.settle() == []
    assert machine.held() == {"r1": "a", "r2": "a"}

    machine.apply(release("b", 2, ("r1", token)))

    machine.settle()
    assert machine.counts() == [1, 1]


def test_force_completes_a_pending_removal():
    """The app does not want to wait for a handle that cannot be closed."""
    machine = cluster("a", resources=["r1"])
    machine.apply(remove("r1"))

    response = machine.force("r1").response

    assert response == Done()
    assert "r1" not in machine.state.records
    assert len(machine.state.audit) == 1


def test_with_overlap_force_makes_the_target_the_holder():
    """The target has the resource open, or will have it. No other node needs to be found."""
    machine = opening_at_b()
    holder, target = machine.claim("r2"), machine.target("r2")

    machine.force("r2")

    assert machine.assignment("r2") == Assignment("r2", 0, Phase.HELD, holder=target, excluded=(holder,))


@pytest.mark.slow
def test_audit_log_keeps_the_newest_entries_and_the_total_count():
    """The audit log is part of every node's state, so it is bounded."""
    machine = cluster("a", "b", resources=["r1"], checked=False)

    for _ in range(AUDIT_ENTRIES_MAX + 5):
        claim = machine.claim("r1")
        machine.force("r1")
        machine.apply(release(claim.node, claim.incarnation, ("r1", claim.token)))

    assert list(machine.state.audit) == list(range(6, AUDIT_ENTRIES_MAX + 6))


def test_force_touches_nothing_else():
    machine = cluster("a", "b", "c", resources=["r1", "r2", "r3", "r4", "r5", "r6", "r7"])

    assert changed_by(machine.force("r1")) == ["r1"]


def test_removal_of_a_waiting_resource_waits_for_its_force_released_holder():
    machine = cluster("a", resources=["r"])
    former = machine.claim("r")
    machine.force("r")
    assert machine.phase("r") is Phase.WAITING

    machine.apply(remove("r"))

    assert (machine.phase("r"), machine.claim("r"), machine.assignment("r").ticket) == (Phase.REMOVING, former, 0)
    machine.release("r")
    assert "r" not in machine.state.records
