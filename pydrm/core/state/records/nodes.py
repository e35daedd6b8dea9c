"""`Node`: the latest incarnation of a node, with its lease; and `Cordon`, which keeps new resources off a node."""

import enum

import msgspec

from pydrm.core.protocol_history import Since

Incarnation = tuple[str, int]  # (node name, incarnation number)


class NodeState(enum.Enum):
    ALIVE = "alive"
    DRAINING = "draining"
    LEFT = "left"  # its lease has ended; this incarnation never returns


class Role(enum.Enum):
    """Whether a node votes. Both voters and workers hold resources."""

    VOTER = "voter"
    WORKER = "worker"  # follows the log without a vote


class Node(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node's newest incarnation and its lease.

    Attributes:
        incarnation: Assigned by the Join, from one counter for all nodes; never used twice.
        nonce: Random, chosen by the process for this Join.
        count: The number of the newest renewal applied; the Join is renewal 0.
        ttl_ms: The time to live, in milliseconds, that came with that renewal.
        directory: Identifies the locked data directory on its host; "" if the lock is unreliable.
        address: Where peers reach it.
        protocol: The highest protocol that its version of pydrm can apply; see `decide.protocol`.
    """

    name: str
    incarnation: int
    nonce: str
    state: NodeState
    count: int
    ttl_ms: int
    directory: str = ""
    address: str = ""
    protocol: int = Since.FIRST_RELEASE
    role: Role = Role.VOTER

    @property
    def is_alive(self) -> bool:
        """Whether the lease is still active. Only then may the node hold resources."""
        return self.state is not NodeState.LEFT

    def parts(self) -> tuple[object, ...]:
        return (
            self.name,
            self.incarnation,
            self.nonce,
            self.state.value,
            self.count,
            self.ttl_ms,
            self.directory,
            self.address,
            self.protocol,
            self.role.value,
        )


class Cordon(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    Marks a node that gets no new resources; see `decide.nodes` for the rules.

    Attributes:
        drains: Whether the node must also hand over its resources.
        since_ms: When an operator requested it, by `State.wall_ms`.
    """

    node: str
    drains: bool = False
    since_ms: int = 0

    def parts(self) -> tuple[object, ...]:
        return (self.node, self.drains, self.since_ms)
