"""The commands about nodes and their leases; `decide.nodes` decides about them."""

from __future__ import annotations

import msgspec

from pydrm.core.commands.request import Command
from pydrm.core.state.records.nodes import Role


class Join(Command, frozen=True):
    """
    Begin a new incarnation of *node*, in place of incarnation *replaces* (0: there was none).

    While the lease of the old one runs, only a process on the same locked data directory may take its place.

    Attributes:
        protocol: `PROTOCOL` of the process that joins.
    """

    node: str
    nonce: str
    replaces: int
    lease_ttl_ms: int
    directory: str = ""
    address: str = ""
    protocol: int = 1
    role: Role = Role.VOTER


class Renew(Command, frozen=True, omit_defaults=True):
    """
    Extend a lease. Never retried: each try has a count of its own.

    Attributes:
        wall_ms: The time of the node's clock, in milliseconds since the epoch; since protocol 2. The lease does not
            depend on it.
    """

    node: str
    incarnation: int
    count: int
    ttl_ms: int
    wall_ms: int = 0


class Expire(Command, frozen=True):
    """End a lease whose newest renewal is still *count*: compare and set, so the order of the log decides."""

    node: str
    incarnation: int
    count: int


class Drain(Command, frozen=True):
    """Have the node hand over all its resources, and place none on it. It proposes this itself, in order to stop."""

    node: str
    incarnation: int


class Resign(Command, frozen=True):
    """End the lease of the node that proposes this. It does so once it has nothing open any more."""

    node: str
    incarnation: int


class Even(Command, frozen=True):
    """Give each node its share of the resources; refused if an incarnation newer than *through* has joined."""

    through: int


class Trust(Command, frozen=True):
    """Pass *node* over no longer; refused if it has lost its lease again since the loss *number*."""

    node: str
    number: int


class ForgetNode(Command, frozen=True):
    """Drop the record of a node that left, whose newest incarnation is still *incarnation*."""

    node: str
    incarnation: int


class Describe(Command, frozen=True, omit_defaults=True):
    """
    Tell the kinds, callbacks, labels and capacity of a node; `core.state.records.traits` describes the fields.

    Attributes:
        capacity: In thousandths.
    """

    node: str
    incarnation: int
    kinds: tuple[str, ...]
    callbacks: tuple[str, ...] = ()
    hooks: tuple[str, ...] = ()
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    capacity: int = 1000


class Assess(Command, frozen=True, omit_defaults=True):
    """
    Report whether the node that proposes this is impaired; see `decide.impairments`.

    Attributes:
        resource, reason, failures: As in `Impairment`. Without a reason the node is healthy.
        trial: A resource to move to the node, so that it can show that it has recovered; "": none.
    """

    node: str
    incarnation: int
    resource: str = ""
    reason: str = ""
    failures: int = 0
    trial: str = ""


class Cordon(Command, frozen=True):
    """
    Give *node* nothing new until `Uncordon`, whatever its process.

    Attributes:
        drains: Have it hand over its resources, too. False ends a drain that is under way.
    """

    node: str
    drains: bool = False


class Uncordon(Command, frozen=True):
    """End the cordon of *node*."""

    node: str
