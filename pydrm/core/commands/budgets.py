"""Budget commands; see `decide.budgets`."""

import msgspec

from pydrm.core.commands.request import Command


class SetBudget(Command, frozen=True, omit_defaults=True):
    """
    Set the cluster-wide limits of a group, replacing earlier ones. 0 means unlimited.

    Attributes:
        if_absent: The budget is from a node's configuration. Do nothing if the group already has a limit.
        connections_per_node: The connection limit of each node; since protocol 2.
    """

    group: str
    connects_per_s: float = 0.0
    connections: int = 0
    requests_per_s: float = 0.0
    sessions_per_day: int = 0
    if_absent: bool = False
    connections_per_node: int = 0


class ApplyBudget(Command, frozen=True):
    """Apply *budget* from the configured ones with the digest *config*; see `decide.configured`. Since protocol 10."""

    config: str
    budget: SetBudget


class Take(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    Identifies a handle that is about to connect, and the group whose budget it uses.

    Attributes:
        opened: The handle was open before the limit was set. It gets a permit even above the limit, and does not count
            as a session.
    """

    resource: str
    slot: int
    token: int
    group: str
    opened: bool = False


class TakePermits(Command, frozen=True):
    """
    Count a new session and take a connection permit for each of these handles.

    A handle keeps its permit until it returns it or its fencing token is revoked. `Done.missing` lists the resources
    that got no permit, because none is left or their token is stale.
    """

    node: str
    incarnation: int
    takes: tuple[Take, ...]


class Return(msgspec.Struct, frozen=True, gc=False):
    """
    Identifies a handle that has disconnected.

    Attributes:
        permitted: `Holder.permitted` as the node saw it. The return is ignored if the handle got a newer permit.
    """

    resource: str
    slot: int
    token: int
    permitted: int


class ReturnPermits(Command, frozen=True):
    """Return the permits of handles that are disconnected, although their fencing tokens are still valid."""

    node: str
    incarnation: int
    returns: tuple[Return, ...]


class HoldBack(Command, frozen=True):
    """Start a cooldown: suspend all connects and requests of a group that the third party has rate limited."""

    node: str
    incarnation: int
    group: str
    duration_ms: int
    reason: str = ""


class EndHoldback(Command, frozen=True):
    """End cooldown *number*, which has elapsed."""

    group: str
    number: int


class EndHour(Command, frozen=True):
    """Advance the group's hourly session count, because *hour* has elapsed."""

    group: str
    hour: int
