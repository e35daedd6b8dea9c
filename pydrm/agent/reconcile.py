"""
Decides whether the agent has to open, keep or close the handles of one assignment. Pure and level-triggered.

It compares the current state with this node's current handles, and never looks at individual changes. Lost, duplicate
or late events are therefore harmless, and it is always safe to reconcile again.

    Rule 1.  A handle belongs to a token. With `overlap` a node may have two for one assignment.
    Rule 2.  A claim only counts if it belongs to the current incarnation. A handle without a claim is force-closed
             (cut) immediately, because another node may already hold the resource.
    Rule 3.  A node that has proposed the release of a token never opens under it again.
    Rule 4.  A release is proposed as long as the state requires it and the node has no handle, whether or not it ever
             had one.
    Rule 5.  Only the latest revision of a definition is opened. A handle with an older revision stays open until the
             state requires it to close.
    Rule 6.  Nothing is opened for an assignment while a handle without a claim remains. That handle may belong to this
             node's previous incarnation, and both would then hold the same resource.

                 no handle    live     closing    gone
    OPEN         open         -        -          -
    KEEP         -            -        -          -
    RELEASE      release      close    -          release
    FORCE_CLOSE  release      force    force      release
    no claim     -            force    force      forget
"""

import enum
from collections.abc import Iterator, Mapping

import msgspec

from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.definitions import Record, SuspensionCause
from pydrm.core.state.records.nodes import Incarnation


class Desired(enum.Enum):
    """The desired state of one handle on this node."""

    OPEN = "open"
    KEEP = "keep"  # keep an existing handle, but don't open a new one
    RELEASE = "release"
    FORCE_CLOSE = "force-close"  # taken by force: another node may have the resource open already


class HandleStage(enum.Enum):
    """The state of a token's handle on this node."""

    LIVE = "live"  # open, opening, or waiting to retry
    CLOSING = "closing"
    GONE = "gone"  # its release was proposed: there is no handle, and never will be


class Ending(enum.Enum):
    """What follows the graceful close of a handle."""

    DISCARD = "discard"  # the resource is removed, or quarantined, perhaps because its callback blocks the event loop
    PAUSE = "pause"  # a handoff if its callback works; see `Handle.end`
    HANDOFF = "handoff"  # it is opened again, here or on another node
    OVERLAP = "overlap"  # the next holder has opened it already


class ActionType(enum.Enum):
    OPEN = "open"
    CLOSE = "close"
    FORCE_CLOSE = "force-close"
    RELEASE = "release"  # propose the release: there is no handle
    FORGET = "forget"  # the cluster has applied the release


class Action(msgspec.Struct, frozen=True):
    type: ActionType
    token: int


def desired(assignment: Assignment | None, record: Record | None, me: Incarnation) -> dict[int, Desired]:
    """Return the desired state of each handle of incarnation *me* for one assignment, by token."""
    if assignment is None or record is None:
        return {}
    mine: dict[int, Desired] = {}
    for claim in assignment.holders():
        if (claim.node, claim.incarnation) == me:
            mine[claim.token] = _desired(assignment, claim, record)
    return mine


def _desired(assignment: Assignment, claim: Holder, record: Record) -> Desired:
    if claim in assignment.excluded:
        return Desired.FORCE_CLOSE
    phase = assignment.phase
    if phase is Phase.REMOVING or (phase is Phase.RELEASING and claim is assignment.holder):
        return Desired.RELEASE
    return Desired.OPEN if claim.revision == record.revision else Desired.KEEP


def ending_of(assignment: Assignment | None, record: Record | None, token: int) -> Ending:
    """Return what follows if the handle of *token* is closed now."""
    if assignment is None or record is None or assignment.phase is Phase.REMOVING:
        return Ending.DISCARD
    if record.suspension is not None:
        return Ending.PAUSE if record.suspension.cause is SuspensionCause.PAUSED else Ending.DISCARD
    target = assignment.target
    overlaps = target is not None and target.token != token and target.condition is Condition.OPEN
    return Ending.OVERLAP if overlaps else Ending.HANDOFF


def reconcile(wanted: Mapping[int, Desired], had: Mapping[int, HandleStage]) -> Iterator[Action]:
    """Yield the actions for one assignment, oldest token first."""
    others_left = any(stage is not HandleStage.GONE and token not in wanted for token, stage in had.items())
    for token in sorted({*wanted, *had}):
        chosen = _TABLE[wanted.get(token), had.get(token)]
        if chosen is not None and not (chosen is ActionType.OPEN and others_left):
            yield Action(chosen, token)


_TABLE: dict[tuple[Desired | None, HandleStage | None], ActionType | None] = {
    (Desired.OPEN, None): ActionType.OPEN,
    (Desired.OPEN, HandleStage.LIVE): None,
    (Desired.OPEN, HandleStage.CLOSING): None,
    (Desired.OPEN, HandleStage.GONE): None,
    (Desired.KEEP, None): None,
    (Desired.KEEP, HandleStage.LIVE): None,
    (Desired.KEEP, HandleStage.CLOSING): None,
    (Desired.KEEP, HandleStage.GONE): None,
    (Desired.RELEASE, None): ActionType.RELEASE,
    (Desired.RELEASE, HandleStage.LIVE): ActionType.CLOSE,
    (Desired.RELEASE, HandleStage.CLOSING): None,
    (Desired.RELEASE, HandleStage.GONE): ActionType.RELEASE,
    (Desired.FORCE_CLOSE, None): ActionType.RELEASE,
    (Desired.FORCE_CLOSE, HandleStage.LIVE): ActionType.FORCE_CLOSE,
    (Desired.FORCE_CLOSE, HandleStage.CLOSING): ActionType.FORCE_CLOSE,
    (Desired.FORCE_CLOSE, HandleStage.GONE): ActionType.RELEASE,
    (None, HandleStage.LIVE): ActionType.FORCE_CLOSE,
    (None, HandleStage.CLOSING): ActionType.FORCE_CLOSE,
    (None, HandleStage.GONE): ActionType.FORGET,
}
