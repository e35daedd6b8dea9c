"""
The handoff table, cell by cell, and the rules above it.

Each row of CELLS is one case of one cell: the assignment before and after, compared as a whole.
"""

from itertools import product

import pytest
from msgspec.structs import replace

from pydrm.core.decide.handoff import IGNORED, TABLE, Context, Trigger, after
from pydrm.core.state.records.assignments import Assignment, Holder, Phase

A = Holder("a", incarnation=1, token=10, revision=5)
B = Holder("b", incarnation=2, token=11, revision=5)
B_OUTDATED = replace(B, revision=4)
C = Holder("c", incarnation=3, token=12, revision=5)

WAITING = Assignment("r", 0, Phase.WAITING, ticket=20, previous="a")
WAITING_FIRST = Assignment("r", 0, Phase.WAITING, ticket=7)
HELD = Assignment("r", 0, Phase.HELD, holder=A)
HELD_BY_B = Assignment("r", 0, Phase.HELD, holder=B)
OPENING = Assignment("r", 0, Phase.OPENING, holder=A, target=B)
OPENING_OUTDATED = Assignment("r", 0, Phase.OPENING, holder=A, target=B_OUTDATED)
RELEASING = Assignment("r", 0, Phase.RELEASING, holder=A)
RELEASING_TO_B = Assignment("r", 0, Phase.RELEASING, holder=A, target=B)
RELEASING_TO_OUTDATED = Assignment("r", 0, Phase.RELEASING, holder=A, target=B_OUTDATED)
OUTDATED_RELEASING = Assignment("r", 0, Phase.RELEASING, holder=B_OUTDATED)
REMOVING = Assignment("r", 0, Phase.REMOVING, holder=A)
REMOVING_BOTH = Assignment("r", 0, Phase.REMOVING, holder=A, target=B)
REMOVING_AT_B = Assignment("r", 0, Phase.REMOVING, holder=B)
SUSPENDED = Assignment("r", 0, Phase.SUSPENDED)
GIVEN_UP = replace(RELEASING, failed=(("a", 1),))
GONE = None

GIVEN = Context(weight=1, revision=5, ticket=20)
TO_B = replace(GIVEN, target=B)
FOLLOWED = replace(GIVEN, following=True)
NOBODY = replace(GIVEN, suspended=True)
HEAVIER = replace(GIVEN, weight=3)


def without_a(assignment: Assignment) -> Assignment:
    """Return *assignment* as if *a* had lost it by force, and may still have a handle."""
    return replace(assignment, excluded=(A,))


CELLS = [
    (HELD, Trigger.RELEASED, GIVEN, WAITING),
    (HELD, Trigger.TARGET_RELEASED, GIVEN, HELD),
    (HELD, Trigger.OPENED, GIVEN, HELD),
    (HELD, Trigger.HOLDER_DIES, GIVEN, WAITING),
    (HELD, Trigger.HOLDER_DIES, HEAVIER, replace(WAITING, weight=3)),
    (HELD, Trigger.TARGET_DIES, GIVEN, HELD),
    (HELD, Trigger.MOVED, GIVEN, RELEASING),
    (HELD, Trigger.MOVED, TO_B, OPENING),
    (HELD, Trigger.UPDATED, GIVEN, RELEASING),
    (HELD, Trigger.UPDATED, TO_B, OPENING),
    (HELD, Trigger.REMOVED, GIVEN, REMOVING),
    (HELD, Trigger.FORCED, GIVEN, without_a(WAITING)),
    (OPENING, Trigger.RELEASED, GIVEN, HELD_BY_B),
    (OPENING_OUTDATED, Trigger.RELEASED, GIVEN, OUTDATED_RELEASING),
    (OPENING, Trigger.TARGET_RELEASED, GIVEN, HELD),
    (OPENING, Trigger.OPENED, GIVEN, RELEASING_TO_B),
    (OPENING, Trigger.HOLDER_DIES, GIVEN, HELD_BY_B),
    (OPENING_OUTDATED, Trigger.HOLDER_DIES, GIVEN, OUTDATED_RELEASING),
    (OPENING, Trigger.TARGET_DIES, GIVEN, HELD),
    (OPENING, Trigger.MOVED, GIVEN, OPENING),
    (OPENING, Trigger.UPDATED, GIVEN, RELEASING_TO_B),
    (OPENING, Trigger.REMOVED, GIVEN, REMOVING_BOTH),
    (OPENING, Trigger.FORCED, GIVEN, without_a(HELD_BY_B)),
    (RELEASING, Trigger.RELEASED, GIVEN, WAITING),
    (RELEASING, Trigger.RELEASED, HEAVIER, replace(WAITING, weight=3)),
    (RELEASING_TO_B, Trigger.RELEASED, GIVEN, HELD_BY_B),
    (RELEASING_TO_OUTDATED, Trigger.RELEASED, GIVEN, OUTDATED_RELEASING),
    (RELEASING, Trigger.TARGET_RELEASED, GIVEN, RELEASING),
    (RELEASING_TO_B, Trigger.TARGET_RELEASED, GIVEN, RELEASING),
    (RELEASING_TO_B, Trigger.OPENED, GIVEN, RELEASING_TO_B),
    (RELEASING, Trigger.HOLDER_DIES, GIVEN, WAITING),
    (RELEASING_TO_B, Trigger.HOLDER_DIES, GIVEN, HELD_BY_B),
    (RELEASING_TO_OUTDATED, Trigger.HOLDER_DIES, GIVEN, OUTDATED_RELEASING),
    (RELEASING, Trigger.TARGET_DIES, GIVEN, RELEASING),
    (RELEASING_TO_B, Trigger.TARGET_DIES, GIVEN, RELEASING),
    (RELEASING, Trigger.MOVED, TO_B, RELEASING),
    (RELEASING, Trigger.POSTPONED, TO_B, OPENING),
    (RELEASING, Trigger.UPDATED, TO_B, RELEASING),
    (RELEASING, Trigger.REMOVED, GIVEN, REMOVING),
    (RELEASING_TO_B, Trigger.REMOVED, GIVEN, REMOVING_BOTH),
    (RELEASING, Trigger.FORCED, GIVEN, without_a(WAITING)),
    (RELEASING_TO_B, Trigger.FORCED, GIVEN, without_a(HELD_BY_B)),
    (RELEASING_TO_OUTDATED, Trigger.FORCED, GIVEN, without_a(OUTDATED_RELEASING)),
    (REMOVING, Trigger.RELEASED, GIVEN, GONE),
    (REMOVING, Trigger.RELEASED, FOLLOWED, WAITING),
    (REMOVING_BOTH, Trigger.RELEASED, GIVEN, REMOVING_AT_B),
    (REMOVING_BOTH, Trigger.RELEASED, FOLLOWED, REMOVING_AT_B),
    (REMOVING_BOTH, Trigger.TARGET_RELEASED, GIVEN, REMOVING),
    (REMOVING, Trigger.TARGET_RELEASED, GIVEN, REMOVING),
    (REMOVING_BOTH, Trigger.OPENED, GIVEN, REMOVING_BOTH),
    (REMOVING, Trigger.HOLDER_DIES, GIVEN, GONE),
    (REMOVING, Trigger.HOLDER_DIES, FOLLOWED, WAITING),
    (REMOVING_BOTH, Trigger.HOLDER_DIES, GIVEN, REMOVING_AT_B),
    (REMOVING, Trigger.TARGET_DIES, GIVEN, REMOVING),
    (REMOVING_BOTH, Trigger.TARGET_DIES, GIVEN, REMOVING),
    (REMOVING, Trigger.MOVED, TO_B, REMOVING),
    (REMOVING, Trigger.UPDATED, TO_B, REMOVING),
    (REMOVING, Trigger.REMOVED, GIVEN, REMOVING),
    (REMOVING, Trigger.FORCED, GIVEN, GONE),
    (REMOVING, Trigger.FORCED, FOLLOWED, without_a(WAITING)),
    (REMOVING_BOTH, Trigger.FORCED, GIVEN, without_a(REMOVING_AT_B)),
    (WAITING_FIRST, Trigger.RELEASED, GIVEN, WAITING_FIRST),
    (WAITING_FIRST, Trigger.TARGET_RELEASED, GIVEN, WAITING_FIRST),
    (WAITING_FIRST, Trigger.OPENED, GIVEN, WAITING_FIRST),
    (WAITING_FIRST, Trigger.HOLDER_DIES, GIVEN, WAITING_FIRST),
    (WAITING_FIRST, Trigger.TARGET_DIES, GIVEN, WAITING_FIRST),
    (WAITING_FIRST, Trigger.MOVED, TO_B, WAITING_FIRST),
    (WAITING_FIRST, Trigger.UPDATED, HEAVIER, replace(WAITING_FIRST, weight=3)),
    (WAITING_FIRST, Trigger.REMOVED, GIVEN, GONE),
    (WAITING_FIRST, Trigger.FORCED, GIVEN, WAITING_FIRST),
    (HELD, Trigger.POSTPONED, GIVEN, HELD),
    (OPENING, Trigger.POSTPONED, GIVEN, OPENING),
    (REMOVING, Trigger.POSTPONED, GIVEN, REMOVING),
    (WAITING_FIRST, Trigger.POSTPONED, GIVEN, WAITING_FIRST),
    (SUSPENDED, Trigger.POSTPONED, GIVEN, SUSPENDED),
    (HELD, Trigger.GIVEN_UP, GIVEN, GIVEN_UP),
    (
        replace(HELD, failed=(("a", 1), ("b", 2))),
        Trigger.GIVEN_UP,
        GIVEN,
        replace(GIVEN_UP, failed=(("b", 2), ("a", 1))),
    ),
    (OPENING, Trigger.GIVEN_UP, GIVEN, OPENING),
    (RELEASING, Trigger.GIVEN_UP, GIVEN, RELEASING),
    (REMOVING, Trigger.GIVEN_UP, GIVEN, REMOVING),
    (WAITING_FIRST, Trigger.GIVEN_UP, GIVEN, WAITING_FIRST),
    (SUSPENDED, Trigger.GIVEN_UP, GIVEN, SUSPENDED),
    (HELD, Trigger.SUSPENDED, NOBODY, RELEASING),
    (OPENING, Trigger.SUSPENDED, NOBODY, RELEASING_TO_B),
    (RELEASING, Trigger.SUSPENDED, NOBODY, RELEASING),
    (REMOVING, Trigger.SUSPENDED, NOBODY, REMOVING),
    (WAITING_FIRST, Trigger.SUSPENDED, NOBODY, SUSPENDED),
    (SUSPENDED, Trigger.SUSPENDED, NOBODY, SUSPENDED),
    (RELEASING, Trigger.RELEASED, NOBODY, SUSPENDED),
    (RELEASING, Trigger.HOLDER_DIES, NOBODY, SUSPENDED),
    (RELEASING_TO_B, Trigger.RELEASED, NOBODY, replace(HELD_BY_B, phase=Phase.RELEASING)),
    (RELEASING, Trigger.FORCED, NOBODY, without_a(SUSPENDED)),
    (HELD, Trigger.RESUMED, GIVEN, HELD),
    (OPENING, Trigger.RESUMED, GIVEN, OPENING),
    (RELEASING, Trigger.RESUMED, GIVEN, RELEASING),
    (REMOVING, Trigger.RESUMED, GIVEN, REMOVING),
    (WAITING_FIRST, Trigger.RESUMED, GIVEN, WAITING_FIRST),
    (SUSPENDED, Trigger.RESUMED, GIVEN, replace(WAITING, previous="")),
    (SUSPENDED, Trigger.RELEASED, GIVEN, SUSPENDED),
    (SUSPENDED, Trigger.TARGET_RELEASED, GIVEN, SUSPENDED),
    (SUSPENDED, Trigger.OPENED, GIVEN, SUSPENDED),
    (SUSPENDED, Trigger.HOLDER_DIES, GIVEN, SUSPENDED),
    (SUSPENDED, Trigger.TARGET_DIES, GIVEN, SUSPENDED),
    (SUSPENDED, Trigger.MOVED, TO_B, SUSPENDED),
    (SUSPENDED, Trigger.UPDATED, HEAVIER, replace(WAITING, previous="", weight=3)),
    (SUSPENDED, Trigger.UPDATED, replace(NOBODY, weight=3), replace(SUSPENDED, weight=3)),
    (SUSPENDED, Trigger.REMOVED, NOBODY, GONE),
    (SUSPENDED, Trigger.FORCED, GIVEN, SUSPENDED),
]


def _named(value: object) -> str | None:
    if isinstance(value, Trigger):
        return value.value
    if isinstance(value, Context):
        return next((name for name, known in _GIVENS.items() if known == value), "given")
    if value is None:
        return "gone"
    if isinstance(value, Assignment):
        return value.phase.value + ("-to-target" if value.target else "") + ("-excluding" if value.excluded else "")
    return None


_GIVENS = {"plain": GIVEN, "with-target": TO_B, "followed": FOLLOWED, "parked": NOBODY, "heavier": HEAVIER}


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_handoff_table_transition(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """One case of one cell: the whole assignment is as the table says."""
    assert after(before, trigger, given) == expected


def test_the_table_has_every_cell_and_every_cell_is_tested() -> None:
    """Every pair of phase and trigger is covered."""
    every = set(product(Phase, Trigger))

    assert set(TABLE) == every
    assert {(before.phase, trigger) for before, trigger, _, _ in CELLS} == every


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_a_trigger_that_changes_nothing_returns_the_same_object(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """Callers use identity to detect that there is nothing to write."""
    new = after(before, trigger, given)

    if TABLE[before.phase, trigger] is IGNORED:
        assert new is before
    else:
        assert new is not before


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_rule_1_a_holder_leaves_only_by_release_death_or_force(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """The holder is in the assignment until one of three triggers takes it out."""
    new = after(before, trigger, given)

    may_take_it = trigger in (Trigger.RELEASED, Trigger.HOLDER_DIES, Trigger.FORCED)
    if before.holder is not None and not may_take_it:
        assert new is not None and new.holder == before.holder


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_rule_1_a_target_leaves_only_by_its_own_release_or_death(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """
    With overlap the target may have a handle too. It stays in the record until it reports that handle gone, or dies.
    """
    new = after(before, trigger, given)

    if before.target is not None and trigger not in (Trigger.TARGET_RELEASED, Trigger.TARGET_DIES):
        assert new is not None and before.target in new.holders()


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_rule_2_a_release_is_never_cancelled(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """A node that had to close never becomes the holder again under that token."""
    new = after(before, trigger, given)

    if before.phase in (Phase.RELEASING, Phase.REMOVING) and new is not None and new.phase is Phase.HELD:
        assert new.holder != before.holder


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_rule_2_a_removal_is_never_cancelled(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """The assignment stays REMOVING until it is gone, or until only the following definition is left."""
    new = after(before, trigger, given)

    if before.phase is Phase.REMOVING and new is not None:
        assert new.phase is Phase.REMOVING or (new.phase is Phase.WAITING and given.following)


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_rule_3_only_a_target_can_become_holder(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """Placement chooses among nodes. Here the new holder is the old one, the target or none."""
    new = after(before, trigger, given)

    if new is not None:
        assert new.holder in (before.holder, before.target, None)


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_rule_4_no_handle_of_an_old_revision_becomes_held(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """A target for an older definition is released too."""
    new = after(before, trigger, given)

    if new is not None and new.phase is Phase.HELD and new.holder is not None:
        assert new.holder.revision == given.revision


@pytest.mark.parametrize("trigger", [Trigger.TARGET_RELEASED, Trigger.TARGET_DIES], ids=lambda trigger: trigger.value)
def test_rule_4_a_holder_of_an_old_revision_that_loses_its_target_is_released(trigger: Trigger) -> None:
    """An update with overlap whose new handle is gone may not leave the old definition held for ever."""
    updating = replace(OPENING, holder=replace(A, revision=4))

    new = after(updating, trigger, GIVEN)

    assert new == Assignment("r", 0, Phase.RELEASING, holder=replace(A, revision=4))


@pytest.mark.parametrize(("before", "trigger", "given", "expected"), CELLS, ids=_named)
def test_no_trigger_clears_an_exclusion(
    before: Assignment, trigger: Trigger, given: Context, expected: Assignment | None
) -> None:
    """Only the node's own report or its death lifts an exclusion, and neither is a trigger in the table."""
    new = after(replace(before, excluded=(C,)), trigger, given)

    if expected is not None:
        assert new == replace(expected, excluded=(C, *expected.excluded))


def test_removal_waits_for_forcibly_released_holders() -> None:
    """Such a node may still have a handle. The record stays until the handle is known to be closed."""
    forced = replace(WAITING, excluded=(C,))

    removed = after(forced, Trigger.REMOVED, GIVEN)

    assert removed is not None
    assert (removed.phase, removed.holder, removed.excluded) == (Phase.REMOVING, C, ())
    assert after(removed, Trigger.RELEASED, GIVEN) is None


@pytest.mark.parametrize("before", [WAITING_FIRST, RELEASING, REMOVING], ids=_named)
def test_phases_without_a_target_still_handle_target_triggers(before: Assignment) -> None:
    """Events about a target that is not there change nothing."""
    assert after(before, Trigger.TARGET_DIES, GIVEN) == before
    assert after(before, Trigger.TARGET_RELEASED, GIVEN) == before
