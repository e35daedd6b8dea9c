"""`Assignment`: which node holds a resource, and `Holder`, that node under one fencing token."""

from __future__ import annotations

import enum

import msgspec

from pydrm.core.state.records.nodes import Incarnation

AssignmentKey = tuple[str, int]  # (resource id, slot)


class Phase(enum.Enum):
    """How far an assignment is on its way from one holder to the next."""

    WAITING = "waiting"  # no holder
    HELD = "held"
    OPENING = "opening"  # the holder keeps it open until the target has opened it too, or is ready to
    RELEASING = "releasing"  # the holder must close it; never cancelled
    REMOVING = "removing"  # the same, and then the record goes
    PARKED = "parked"  # no holder, and it is to have none


class Condition(enum.Enum):
    """The condition of a handle, as its node last reported it."""

    OPENING = "opening"
    READY = "ready"  # may connect as soon as the former holder has closed it; since protocol 2
    OPEN = "open"
    RETRYING = "retrying"
    FAILED = "failed"
    STUCK = "stuck"  # it should be closed, and cannot be

    @property
    def settled(self) -> bool:
        """Whether the first try to open is over, with success or not."""
        return self not in (Condition.OPENING, Condition.READY)


class Holder(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node that has an assignment, or may still have a handle for it, under one fencing token.

    Attributes:
        revision: The revision of the definition that the handle is for.
        condition, detail: As the node last reported them; the detail is for people.
        next_try_ms: When the node tries again, in milliseconds since the epoch by its own clock; for people. 0: soon.
        permit: The group that has granted it one of its connections; "": none.
        permitted: How many times it was granted one, for compare and set.
    """

    node: str
    incarnation: int
    token: int
    revision: int
    condition: Condition = Condition.OPENING
    detail: str = ""
    next_try_ms: int = 0
    permit: str = ""
    permitted: int = 0

    def parts(self) -> tuple[object, ...]:
        parts: tuple[object, ...]
        # Reading `value` of an enum takes four times as long, and this is most of what a change costs.
        condition = self.condition._value_
        parts = (self.node, self.incarnation, self.token, self.revision, condition, self.detail)
        if self.next_try_ms:
            parts = (*parts, self.next_try_ms)
        return (*parts, self.permit, self.permitted) if self.permit or self.permitted else parts


class Assignment(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    Which node holds a slot of a resource.

    Attributes:
        slot: Always 0.
        weight: How much it counts for its present holder. If a new definition needs a new handle, its weight counts
            from when that is placed; otherwise at once.
        target: OPENING: the node that is to open it next. RELEASING, REMOVING: a node that has it open besides the
            holder, or is ready to open it.
        excluded: Nodes that it was taken from by force, until their handle is known to be gone.
        ticket: WAITING only: its place in the queue, from the same counter as the tokens.
        previous: WAITING: the node that held it last; wins a tie in placement. In other phases: the node from which an
            operator has moved it to another one, or does so; then it is not moved for the sake of the load.
        failed: Incarnations that gave it up since it was last open for good, the newest last.
        group: The group whose budget its present holder uses. A new one counts as a new weight does.
    """

    resource: str
    slot: int
    phase: Phase
    weight: int = 1
    holder: Holder | None = None
    target: Holder | None = None
    excluded: tuple[Holder, ...] = ()
    ticket: int = 0
    previous: str = ""
    failed: tuple[Incarnation, ...] = ()
    group: str = ""

    @property
    def key(self) -> AssignmentKey:
        return (self.resource, self.slot)

    def holders(self) -> tuple[Holder, ...]:
        """Every node that may have a handle for it."""
        holder, target = self.holder, self.target
        if target is None:
            return (holder, *self.excluded) if holder is not None else self.excluded
        return (holder, target, *self.excluded) if holder is not None else (target, *self.excluded)

    def holder_under(self, token: int) -> Holder | None:
        """The holder under *token*; None if there is none. A token is given to one holder only, for ever."""
        for holder in self.holders():
            if holder.token == token:
                return holder
        return None

    def parts(self) -> tuple[object, ...]:
        parts: tuple[object, ...]
        parts = (
            self.resource,
            self.slot,
            self.phase._value_,
            self.weight,
            self.holder.parts() if self.holder else None,
            self.target.parts() if self.target else None,
            tuple([holder.parts() for holder in self.excluded]) if self.excluded else (),
            self.ticket,
            self.previous,
        )
        if self.failed:
            parts = (*parts, self.failed)
        return (*parts, self.group) if self.group else parts
