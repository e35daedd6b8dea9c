"""The commands about budgets; `decide.budgets` decides about them."""

from __future__ import annotations

import msgspec

from pydrm.core.commands.request import Command


class SetBudget(Command, frozen=True, omit_defaults=True):
    """
    Limit all nodes together towards the third party of a group, in place of older limits. 0 is no limit.

    Attributes:
        if_absent: Leave a group that has any limit as it is.
        connections_per_node: How many connections each node may have; since protocol 2.
    """

    group: str
    connects_per_s: float = 0.0
    connections: int = 0
    requests_per_s: float = 0.0
    sessions_per_day: int = 0
    if_absent: bool = False
    connections_per_node: int = 0


class Take(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    Names a handle that is about to connect, and the group whose budget it uses.

    Attributes:
        opened: The handle has been open since before there was a limit. It is granted a permit even over the limit,
            and does not count as a session.
    """

    resource: str
    slot: int
    token: int
    group: str
    opened: bool = False


class TakePermits(Command, frozen=True):
    """
    Begin a session for each of these handles, and take one of the group's connections for it.

    The handle keeps the permit until it is returned or the token is over. `Done.missing` names the resources that were
    not granted one, because none is left or their token is over.
    """

    node: str
    incarnation: int
    takes: tuple[Take, ...]


class Return(msgspec.Struct, frozen=True, gc=False):
    """
    Names a handle that has no connection any more.

    Attributes:
        permitted: `Holder.permitted` as the node saw it. If the handle was granted another permit since, this one is
            ignored.
    """

    resource: str
    slot: int
    token: int
    permitted: int


class ReturnPermits(Command, frozen=True):
    """Return the permits of these handles. They have no connection for now, though their tokens still hold."""

    node: str
    incarnation: int
    returns: tuple[Return, ...]


class HoldBack(Command, frozen=True):
    """Stop all connects and requests of the group for some time, because its third party has asked for that."""

    node: str
    incarnation: int
    group: str
    duration_ms: int
    reason: str = ""


class EndHoldback(Command, frozen=True):
    """End holdback *number*, whose time is over."""

    group: str
    number: int


class EndHour(Command, frozen=True):
    """End *hour*, in which the group's sessions are counted, because an hour has passed since it began."""

    group: str
    hour: int
