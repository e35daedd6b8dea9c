"""The commands about events and their deliveries; `decide.ledger` decides about them."""

from __future__ import annotations

import enum

import msgspec

from pydrm.core.commands.request import Command


class Publisher(msgspec.Struct, frozen=True, gc=False):
    """Names the handler that publishes, by the resource that it holds and its token."""

    resource: str
    slot: int
    token: int


class Publish(Command, frozen=True, omit_defaults=True):
    """
    Have an event delivered to every subscription that matches its topic now.

    Attributes:
        known: Whether the app chose the id. Such an id may be published again, so it is remembered; one that was made
            for this call is not.
        by: The handler that publishes; the command is refused if its token is over. None: no handler does.
    """

    id: str
    topic: str
    payload: bytes
    content_type: str
    known: bool = False
    by: Publisher | None = None


class Claim(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    The holder of a subscription is about to try one delivery.

    Attributes:
        attempt: One more than the newest attempt: compare and set.
        once: If this claim is never settled, the delivery must not be tried again.
    """

    resource: str
    slot: int
    token: int
    event: int
    attempt: int
    once: bool = False


class ClaimDeliveries(Command, frozen=True):
    """Claim these deliveries for the node. The state shows which claims were granted."""

    node: str
    incarnation: int
    claims: tuple[Claim, ...]


class Verdict(enum.Enum):
    """How an attempt ended."""

    DELIVERED = "delivered"
    AGAIN = "again"
    DEAD = "dead"


class Settlement(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    How one claimed attempt ended.

    Attributes:
        delay_ms: AGAIN: how long to wait before the next attempt.
        reason: The error, in words.
        early: AGAIN: the attempt was made before it was due, and uses up no step of the schedule; since protocol 3.
    """

    resource: str
    token: int
    event: int
    attempt: int
    verdict: Verdict
    delay_ms: int = 0
    reason: str = ""
    early: bool = False


class SettleDeliveries(Command, frozen=True):
    """End claims of the node. Settlements of claims that it does not have, or no longer has, are ignored."""

    node: str
    incarnation: int
    settlements: tuple[Settlement, ...]


class ReplayDeliveries(Command, frozen=True):
    """Try these dead deliveries again, each a (resource, event number)."""

    deliveries: tuple[tuple[str, int], ...]


class ForgetPublished(Command, frozen=True):
    """Forget the ids of events up to number *through*, which are older than the window."""

    through: int
