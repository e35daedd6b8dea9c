"""
The changes of the state, in the past tense: `decide` returns them, `evolve` writes them, and the agent reads them.

A change carries the whole new record, so that writing it cannot fail and a reader needs nothing else to understand it.
As with commands, Python's collector does not track them.
"""

from __future__ import annotations

import enum

import msgspec

from pydrm.core.state.answers import Answer
from pydrm.core.state.ledger_changes import LedgerChange
from pydrm.core.state.records.assignments import Assignment
from pydrm.core.state.records.audit import AuditEntry
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.records.checkpoints import Checkpoint, Watermark
from pydrm.core.state.records.definitions import Record
from pydrm.core.state.records.nodes import Cordon, Node
from pydrm.core.state.records.rebalancing import Evenness, Impairment
from pydrm.core.state.records.settings import Settings
from pydrm.core.state.records.traits import Traits


class Cause(enum.Enum):
    """Why an assignment changed. Each change of one names its cause."""

    ADDED = "added"
    UPDATED = "updated"
    REMOVED = "removed"
    PLACED = "placed"
    BALANCED = "balanced"
    STOPPED = "stopped"  # the holder hands over, because it stops
    MOVED = "moved"  # an operator has named the next holder
    DRAINED = "drained"  # an operator drains the holder
    UNFIT = "unfit"  # the holder lacks what it needs
    TRIAL = "trial"  # an impaired node is to show whether it has recovered; since protocol 3
    FULL = "full"  # the holder may have no more connections to the third party
    RELEASED = "released"
    EXPIRED = "expired"
    FORCED = "forced"
    OPENED = "opened"
    REPORTED = "reported"  # only the reported condition changed; no node has to act
    PARKED = "parked"
    RESUMED = "resumed"
    GIVEN_UP = "given-up"
    PERMITTED = "permitted"


class Formed(msgspec.Struct, frozen=True, gc=False):
    settings: Settings


class VotersChanged(msgspec.Struct, frozen=True, gc=False):
    settings: Settings


class SettingsChanged(msgspec.Struct, frozen=True, gc=False):
    """
    Attributes:
        was_older: The protocol was raised, and nodes of the first version may have run before.
    """

    settings: Settings
    was_older: bool = False


class RecoveryBegun(msgspec.Struct, frozen=True, gc=False):
    """
    The state became that of another cluster, with one voter. No command of the log does that.

    The numbers are those of the same name in `State`.
    """

    settings: Settings
    next_number: int
    next_incarnation: int
    lost_lease_ms: int = 0


class RecoveryEnded(msgspec.Struct, frozen=True, gc=False):
    settings: Settings


class NodeChanged(msgspec.Struct, frozen=True, gc=False):
    """A node joined, renewed its lease or began to drain. *node* is its new record."""

    node: Node


class ClockRead(msgspec.Struct, frozen=True, gc=False):
    """A living node has told the time of its clock, in milliseconds since the epoch."""

    node: str
    wall_ms: int


Marks = tuple[tuple[int, int], ...]  # (number, milliseconds since the epoch), ascending


class TimeMarked(msgspec.Struct, frozen=True, gc=False):
    """The timeline has changed; see `decide.timeline`."""

    marks: Marks


class LeaseEnded(msgspec.Struct, frozen=True, gc=False):
    """The lease of an incarnation ended, for ever. *node* is its last record, in state LEFT."""

    node: Node


class EvennessChanged(msgspec.Struct, frozen=True, gc=False):
    evenness: Evenness


class ImpairmentChanged(msgspec.Struct, frozen=True, gc=False):
    """*impairment* is None if the node is healthy."""

    node: str
    impairment: Impairment | None


class Cordoned(msgspec.Struct, frozen=True, gc=False):
    cordon: Cordon


class Uncordoned(msgspec.Struct, frozen=True, gc=False):
    node: str


class Described(msgspec.Struct, frozen=True, gc=False):
    """A node has told its kinds, callbacks, labels and capacity."""

    traits: Traits


class NodeForgotten(msgspec.Struct, frozen=True, gc=False):
    node: str


class Defined(msgspec.Struct, frozen=True, gc=False):
    record: Record


class Undefined(msgspec.Struct, frozen=True, gc=False):
    resource: str


class AssignmentChanged(msgspec.Struct, frozen=True, gc=False):
    assignment: Assignment
    cause: Cause


class AssignmentDropped(msgspec.Struct, frozen=True, gc=False):
    """The resource is no longer under management. `Undefined` follows, for its record."""

    resource: str
    slot: int


class CheckpointSaved(msgspec.Struct, frozen=True, gc=False):
    checkpoint: Checkpoint


class CheckpointDropped(msgspec.Struct, frozen=True, gc=False):
    resource: str
    slot: int


class WatermarkRaised(msgspec.Struct, frozen=True, gc=False):
    watermark: Watermark


class WatermarkDropped(msgspec.Struct, frozen=True, gc=False):
    """The incarnation has no handles left, so no later holder needs its watermark."""

    node: str
    incarnation: int


class BudgetChanged(msgspec.Struct, frozen=True, gc=False):
    """
    Attributes:
        per_node: How many connections each node may have; 0: no limit. None: as before.
    """

    budget: Budget
    per_node: int | None = None


class BudgetDropped(msgspec.Struct, frozen=True, gc=False):
    """The group has neither a limit nor a holdback any more."""

    group: str


class Audited(msgspec.Struct, frozen=True, gc=False):
    entry: AuditEntry


class Answered(msgspec.Struct, frozen=True, gc=False):
    node: str
    incarnation: int
    sequence: int
    answer: Answer


class FloorRaised(msgspec.Struct, frozen=True, gc=False):
    """The client no longer waits for requests below *floor*."""

    node: str
    incarnation: int
    floor: int


class SessionEnded(msgspec.Struct, frozen=True, gc=False):
    node: str
    incarnation: int


Change = (
    Formed
    | VotersChanged
    | SettingsChanged
    | RecoveryBegun
    | RecoveryEnded
    | NodeChanged
    | NodeForgotten
    | EvennessChanged
    | ImpairmentChanged
    | Cordoned
    | Uncordoned
    | Described
    | ClockRead
    | TimeMarked
    | LeaseEnded
    | Defined
    | Undefined
    | AssignmentChanged
    | AssignmentDropped
    | CheckpointSaved
    | CheckpointDropped
    | BudgetChanged
    | BudgetDropped
    | WatermarkRaised
    | WatermarkDropped
    | Audited
    | Answered
    | FloorRaised
    | SessionEnded
    | LedgerChange
)
