"""
The handoff table: how each trigger changes an assignment in each phase.

    Rule 1.  A resource leaves a node in three ways only: the node reports that its handle is gone (RELEASED),
             the incarnation of the node is dead (HOLDER_DIES), or the app releases it by force (FORCED).
    Rule 2.  A release is never cancelled: no cell leads from RELEASING or REMOVING back to HELD under the
             same token.
    Rule 3.  The next holder is not chosen here but by placement, once the assignment is WAITING. So it is chosen
             when the old holder has released the resource, among the nodes that are alive by then.
    Rule 4.  A handle is opened for one revision of a definition. If the definition has changed by the time a target
             becomes the holder, it has to release the resource too.

Each cell is a pure function of the assignment and of `HookOverrides`. It returns the new assignment, or None if the
assignment
and its record are gone. In `IGNORED` cells the trigger changes nothing.

    trigger        HELD         OPENING        RELEASING          REMOVING           WAITING    PARKED
    RELEASED       WAITING      HELD by target WAITING or target  gone or target     -          -
    TARGET_RELEASED -           HELD           no target          no target          -          -
    OPENED         -            RELEASING      -                  -                  -          -
    HOLDER_DIES    WAITING      HELD by target WAITING or target  gone or target     -          -
    TARGET_DIES    -            HELD           no target          no target          -          -
    MOVED          RELEASING*   -              -                  -                  -          -
    UPDATED        RELEASING*   RELEASING      -                  - (following)      WAITING    WAITING
    REMOVED        REMOVING     REMOVING       REMOVING           - (no following)   gone       gone
    FORCED         WAITING      HELD by target WAITING or target  gone or target     -          -
    GIVEN_UP       RELEASING    -              -                  -                  -          -
    PARKED         RELEASING    RELEASING      -                  -                  PARKED     -
    RESUMED        -            -              -                  -                  -          WAITING

    * OPENING if there is a node that is to open it first (overlap), or to be ready to: see `takes_turns`. OPENED means
      that the target has done so.

    While the record is parked, WAITING in this table means PARKED, and a target that becomes the holder has to release
    the resource too.

    "Gone" waits for the nodes that the resource was taken from by force: it stays REMOVING until the last of them has
    no handle any more, unless the removal itself is forced.

    RELEASED in phase HELD comes from a node that was asked to release the resource earlier, as a target, under the same
    token. It will not open the resource again.
"""

from __future__ import annotations

import enum
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from pydrm.core.state.records.assignments import Assignment, Holder, Phase


class Trigger(enum.Enum):
    """An event that may change an assignment."""

    RELEASED = "released"
    TARGET_RELEASED = "target-released"
    OPENED = "opened"
    HOLDER_DIES = "holder-dies"
    TARGET_DIES = "target-dies"
    MOVED = "moved"
    UPDATED = "updated"
    REMOVED = "removed"
    FORCED = "forced"
    GIVEN_UP = "given-up"
    PARKED = "parked"
    RESUMED = "resumed"


class HookOverrides(msgspec.Struct, frozen=True, gc=False):
    """
    The values that a cell may need besides the assignment.

    Attributes:
        weight, revision, group: Of the resource's present definition.
        ticket: A new ticket, in case that the assignment has to wait.
        following: Whether the resource was added again while it is still being removed.
        parked: Whether the resource is to have no holder.
        target: The node that is to open it, or to be ready to, before the holder closes it, under a new token. None:
            the next holder is chosen when the holder has closed it.
    """

    weight: int
    revision: int
    ticket: int
    following: bool = False
    parked: bool = False
    target: Holder | None = None
    group: str = ""


Cell = Callable[[Assignment, HookOverrides], Assignment | None]


def after(assignment: Assignment, trigger: Trigger, given: HookOverrides) -> Assignment | None:
    """The new assignment, or None if it is gone; the same object if *trigger* changes nothing."""
    return TABLE[assignment.phase, trigger](assignment, given)


def _ignored(assignment: Assignment, given: HookOverrides) -> Assignment:
    return assignment


def _wait(assignment: Assignment, given: HookOverrides) -> Assignment:
    return replace(
        assignment,
        phase=Phase.PARKED if given.parked else Phase.WAITING,
        weight=given.weight,
        group=given.group,
        holder=None,
        target=None,
        ticket=0 if given.parked else given.ticket,
        previous=assignment.holder.node if assignment.holder and not given.parked else "",
    )


def _start_moving(assignment: Assignment, given: HookOverrides) -> Assignment:
    if given.target is not None:
        # The weight counts for the target. So that of a new definition counts from here on, and so does its group.
        return replace(
            assignment,
            phase=Phase.OPENING,
            weight=given.weight,
            group=given.group,
            target=given.target,
            previous="",
        )
    return replace(assignment, phase=Phase.RELEASING)


def _release(assignment: Assignment, given: HookOverrides) -> Assignment:
    return replace(assignment, phase=Phase.RELEASING)


def _give_up(assignment: Assignment, given: HookOverrides) -> Assignment:
    assert assignment.holder is not None
    mine = (assignment.holder.node, assignment.holder.incarnation)
    others = tuple([incarnation for incarnation in assignment.failed if incarnation != mine])
    return replace(assignment, phase=Phase.RELEASING, failed=(*others, mine))


def _remove(assignment: Assignment, given: HookOverrides) -> Assignment:
    return replace(assignment, phase=Phase.REMOVING)


def _gone(assignment: Assignment, given: HookOverrides) -> Assignment | None:
    """
    End the assignment.

    If a node that it was taken from by force may still have a handle, wait for that node first.
    """
    if not assignment.excluded:
        return None
    holder, *excluded = assignment.excluded
    return replace(assignment, phase=Phase.REMOVING, holder=holder, target=None, excluded=tuple(excluded))


def _keep_holder(assignment: Assignment, given: HookOverrides) -> Assignment:
    """Drop the target. The holder keeps the resource, unless its handle is for an old revision (rule 4)."""
    assert assignment.holder is not None
    return replace(assignment, phase=_held_or_releasing(assignment.holder, given), target=None, previous="")


def _without_target(assignment: Assignment, given: HookOverrides) -> Assignment:
    return replace(assignment, target=None, previous="")


def _next_holder(assignment: Assignment, given: HookOverrides) -> Assignment:
    """Make the target the holder, because the old one has no handle any more. Without a target, wait for placement."""
    target = assignment.target
    if target is None:
        return _wait(assignment, given)
    return replace(assignment, phase=_held_or_releasing(target, given), holder=target, target=None)


def _held_or_releasing(holder: Holder, given: HookOverrides) -> Phase:
    return Phase.HELD if holder.revision == given.revision and not given.parked else Phase.RELEASING


def _next_to_remove(assignment: Assignment, given: HookOverrides) -> Assignment | None:
    """Go on with a removal, because the holder has no handle any more: wait for the target, or end it."""
    if assignment.target is not None:
        return replace(assignment, holder=assignment.target, target=None)
    return _wait(assignment, given) if given.following else _gone(assignment, given)


def _gone_by_force(assignment: Assignment, given: HookOverrides) -> Assignment | None:
    """As `_next_to_remove`, for a release by force: excluded nodes are not waited for."""
    return _next_to_remove(assignment, given) if assignment.target or given.following else None


def _forced(cell: Cell) -> Cell:
    """Returns *cell* for a release by force: the holder is excluded until its handle is known to be gone."""

    def forced(assignment: Assignment, given: HookOverrides) -> Assignment | None:
        assert assignment.holder is not None
        excluded = (*assignment.excluded, assignment.holder)
        return cell(replace(assignment, excluded=excluded), given)

    return forced


def _update_waiting(assignment: Assignment, given: HookOverrides) -> Assignment:
    return replace(assignment, weight=given.weight, group=given.group)


IGNORED: Cell = _ignored

TABLE: dict[tuple[Phase, Trigger], Cell] = {
    (Phase.HELD, Trigger.RELEASED): _wait,
    (Phase.HELD, Trigger.TARGET_RELEASED): IGNORED,
    (Phase.HELD, Trigger.OPENED): IGNORED,
    (Phase.HELD, Trigger.HOLDER_DIES): _wait,
    (Phase.HELD, Trigger.TARGET_DIES): IGNORED,
    (Phase.HELD, Trigger.MOVED): _start_moving,
    (Phase.HELD, Trigger.UPDATED): _start_moving,
    (Phase.HELD, Trigger.REMOVED): _remove,
    (Phase.HELD, Trigger.FORCED): _forced(_wait),
    (Phase.HELD, Trigger.GIVEN_UP): _give_up,
    (Phase.HELD, Trigger.PARKED): _release,
    (Phase.HELD, Trigger.RESUMED): IGNORED,
    (Phase.OPENING, Trigger.RELEASED): _next_holder,
    (Phase.OPENING, Trigger.TARGET_RELEASED): _keep_holder,
    (Phase.OPENING, Trigger.OPENED): _release,
    (Phase.OPENING, Trigger.HOLDER_DIES): _next_holder,
    (Phase.OPENING, Trigger.TARGET_DIES): _keep_holder,
    (Phase.OPENING, Trigger.MOVED): IGNORED,
    (Phase.OPENING, Trigger.UPDATED): _release,
    (Phase.OPENING, Trigger.REMOVED): _remove,
    (Phase.OPENING, Trigger.FORCED): _forced(_next_holder),
    (Phase.OPENING, Trigger.GIVEN_UP): IGNORED,
    (Phase.OPENING, Trigger.PARKED): _release,
    (Phase.OPENING, Trigger.RESUMED): IGNORED,
    (Phase.RELEASING, Trigger.RELEASED): _next_holder,
    (Phase.RELEASING, Trigger.TARGET_RELEASED): _without_target,
    (Phase.RELEASING, Trigger.OPENED): IGNORED,
    (Phase.RELEASING, Trigger.HOLDER_DIES): _next_holder,
    (Phase.RELEASING, Trigger.TARGET_DIES): _without_target,
    (Phase.RELEASING, Trigger.MOVED): IGNORED,
    (Phase.RELEASING, Trigger.UPDATED): IGNORED,
    (Phase.RELEASING, Trigger.REMOVED): _remove,
    (Phase.RELEASING, Trigger.FORCED): _forced(_next_holder),
    (Phase.RELEASING, Trigger.GIVEN_UP): IGNORED,
    (Phase.RELEASING, Trigger.PARKED): IGNORED,
    (Phase.RELEASING, Trigger.RESUMED): IGNORED,
    (Phase.REMOVING, Trigger.RELEASED): _next_to_remove,
    (Phase.REMOVING, Trigger.TARGET_RELEASED): _without_target,
    (Phase.REMOVING, Trigger.OPENED): IGNORED,
    (Phase.REMOVING, Trigger.HOLDER_DIES): _next_to_remove,
    (Phase.REMOVING, Trigger.TARGET_DIES): _without_target,
    (Phase.REMOVING, Trigger.MOVED): IGNORED,
    (Phase.REMOVING, Trigger.UPDATED): IGNORED,
    (Phase.REMOVING, Trigger.REMOVED): IGNORED,
    (Phase.REMOVING, Trigger.FORCED): _forced(_gone_by_force),
    (Phase.REMOVING, Trigger.GIVEN_UP): IGNORED,
    (Phase.REMOVING, Trigger.PARKED): IGNORED,
    (Phase.REMOVING, Trigger.RESUMED): IGNORED,
    (Phase.WAITING, Trigger.RELEASED): IGNORED,
    (Phase.WAITING, Trigger.TARGET_RELEASED): IGNORED,
    (Phase.WAITING, Trigger.OPENED): IGNORED,
    (Phase.WAITING, Trigger.HOLDER_DIES): IGNORED,
    (Phase.WAITING, Trigger.TARGET_DIES): IGNORED,
    (Phase.WAITING, Trigger.MOVED): IGNORED,
    (Phase.WAITING, Trigger.UPDATED): _update_waiting,
    (Phase.WAITING, Trigger.REMOVED): _gone,
    (Phase.WAITING, Trigger.FORCED): IGNORED,
    (Phase.WAITING, Trigger.GIVEN_UP): IGNORED,
    (Phase.WAITING, Trigger.PARKED): _wait,
    (Phase.WAITING, Trigger.RESUMED): IGNORED,
    (Phase.PARKED, Trigger.RELEASED): IGNORED,
    (Phase.PARKED, Trigger.TARGET_RELEASED): IGNORED,
    (Phase.PARKED, Trigger.OPENED): IGNORED,
    (Phase.PARKED, Trigger.HOLDER_DIES): IGNORED,
    (Phase.PARKED, Trigger.TARGET_DIES): IGNORED,
    (Phase.PARKED, Trigger.MOVED): IGNORED,
    (Phase.PARKED, Trigger.UPDATED): _wait,
    (Phase.PARKED, Trigger.REMOVED): _gone,
    (Phase.PARKED, Trigger.FORCED): IGNORED,
    (Phase.PARKED, Trigger.GIVEN_UP): IGNORED,
    (Phase.PARKED, Trigger.PARKED): IGNORED,
    (Phase.PARKED, Trigger.RESUMED): _wait,
}
