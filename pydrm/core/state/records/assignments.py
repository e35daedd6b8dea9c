"""`Assignment`: which node holds a resource, and `Holder`, that node under one fencing token."""

import enum

import msgspec

from pydrm.core.state.records.nodes import Incarnation

AssignmentKey = tuple[str, int]  # (resource id, slot)


class Phase(enum.Enum):
    """The stage of an assignment in its handoff from one holder to the next."""

    WAITING = "waiting"  # no holder
    HELD = "held"
    OPENING = "opening"  # the holder keeps it open until the target has opened it too, or is ready to
    RELEASING = "releasing"  # the holder must close it; never cancelled
    REMOVING = "removing"  # like RELEASING, then the record is deleted
    SUSPENDED = "parked"  # intentionally without a holder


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
        """Whether the first attempt to open has finished, successfully or not."""
        return self not in (Condition.OPENING, Condition.READY)


class Holder(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node that has an assignment, or may still have a handle for it, under one fencing token.

    Attributes:
        revision: The revision of the definition that the handle is for.
        condition, detail: As last reported by the node. The detail is human-readable.
        next_try_ms: The time of the next attempt by the node's clock, in milliseconds since the epoch; for display
            only. 0 means soon.
        permit: The group that granted it a connection permit, or "".
        permitted: The number of permits granted so far, for compare-and-set.
        has_waiting_messages: Whether messages wait in the node's memory for a failing callback, as last reported.
            Since protocol 10.
        hands_over_messages: Whether a move would hand those over instead of losing them. Since protocol 11.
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
    has_waiting_messages: bool = False
    hands_over_messages: bool = False

    def parts(self) -> tuple[object, ...]:
        parts: tuple[object, ...]
        # Reading `value` of an enum takes four times as long, and this is most of what a change costs.
        condition = self.condition._value_
        parts = (self.node, self.incarnation, self.token, self.revision, condition, self.detail)
        if self.next_try_ms:
            parts = (*parts, self.next_try_ms)
        if self.permit or self.permitted:
            parts = (*parts, self.permit, self.permitted)
        if self.hands_over_messages:
            parts = (*parts, "hands over")
        return (*parts, "messages") if self.has_waiting_messages else parts


class Assignment(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The assignment of a resource slot to a node.

    Attributes:
        slot: Always 0.
        weight: The load on the current holder. If a new definition needs a new handle, its weight applies once that
            handle is placed; otherwise it applies immediately.
        target: OPENING: the node that will open it next. RELEASING, REMOVING: another node that has it open or is ready
            to open it.
        excluded: Holders that were forcibly released, until their handle is known to be closed.
        ticket: WAITING only: its place in the queue, from the same counter as the tokens.
        previous: WAITING: the last holder, which wins ties in placement. In other phases: the node that an operator
            moved or is moving it from, which exempts it from rebalancing.
        failed: Incarnations that gave up on it since it was last stably open, newest last. The first one stays first,
            negated if it is listed again later or no longer counts. Before protocol 6, it is treated like the others.
        group: The group whose budget the current holder uses. Changes take effect like changes of the weight.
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
        """Return every holder that may have a handle for this assignment."""
        holder, target = self.holder, self.target
        if target is None:
            return (holder, *self.excluded) if holder is not None else self.excluded
        return (holder, target, *self.excluded) if holder is not None else (target, *self.excluded)

    def holder_under(self, token: int) -> Holder | None:
        """Return the holder with *token*, or None. Tokens are never reused."""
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
