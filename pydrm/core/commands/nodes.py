"""Commands for nodes and their leases; see `decide.nodes`."""

import msgspec

from pydrm.core.commands.request import Command
from pydrm.core.protocol_history import Since
from pydrm.core.state.records.nodes import Role

IN_MEMORY = "memory:"


class Join(Command, frozen=True):
    """
    Start a new incarnation of *node*, replacing incarnation *replaces* (0 if there was none).

    While the old lease is live, only a process on the same locked data directory may replace it.

    Attributes:
        directory: Identifies that directory, or is "". An identical replica without one sends `IN_MEMORY` and its
            nonce, which matches no other Join.
        protocol: `PROTOCOL` of the joining process.
    """

    node: str
    nonce: str
    replaces: int
    lease_ttl_ms: int
    directory: str = ""
    address: str = ""
    protocol: int = Since.FIRST_RELEASE
    role: Role = Role.VOTER


class Renew(Command, frozen=True, omit_defaults=True):
    """
    Extend a lease. A renewal is never retried: each attempt has a new count.

    Attributes:
        wall_ms: The node's wall clock, in milliseconds since the epoch; since protocol 2. The lease does not depend on
            it.
    """

    node: str
    incarnation: int
    count: int
    ttl_ms: int
    wall_ms: int = 0


class Expire(Command, frozen=True):
    """Expire a lease if its latest renewal is still *count*. This is a compare-and-set, so log order decides."""

    node: str
    incarnation: int
    count: int


class Drain(Command, frozen=True):
    """Move all resources off the node and assign it no more. A node proposes this when it shuts down."""

    node: str
    incarnation: int


class Resign(Command, frozen=True):
    """End the lease of the proposing node, after it has closed all its handles."""

    node: str
    incarnation: int


class Even(Command, frozen=True):
    """Start rebalancing. Rejected if an incarnation newer than *through* has joined."""

    through: int


class Trust(Command, frozen=True):
    """Stop avoiding *node* in placement. Rejected if it has lost its lease again since loss *number*."""

    node: str
    number: int


class ForgetNode(Command, frozen=True):
    """Delete the record of a node that is down, if its latest incarnation is still *incarnation*."""

    node: str
    incarnation: int


class Describe(Command, frozen=True, omit_defaults=True):
    """
    Report the kinds, callbacks, labels and capacity of a node; see `Capabilities` for the fields.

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
    config: str = ""


class Assess(Command, frozen=True, omit_defaults=True):
    """
    Report whether the proposing node is impaired; see `decide.placement.impairments`.

    Attributes:
        resource, reason, failures: As in `Impairment`. Without a reason the node is healthy.
        trial: A resource to move to the node, to test whether it has recovered; "" for none.
    """

    node: str
    incarnation: int
    resource: str = ""
    reason: str = ""
    failures: int = 0
    trial: str = ""


class Cordon(Command, frozen=True):
    """
    Assign no new resources to *node* until `Uncordon`, even if it restarts.

    Attributes:
        drains: Also move its resources away. False cancels a drain in progress.
    """

    node: str
    drains: bool = False


class Uncordon(Command, frozen=True):
    """Remove the cordon of *node*."""

    node: str
