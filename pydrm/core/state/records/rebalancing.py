"""
Records for rebalancing and fault isolation: `RebalanceState`, `Unstable`, `Suspect` and `Impairment`.
"""

import msgspec


class Unstable(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node that lost its lease without handing over its resources.

    Attributes:
        losses_ms: The times of its recent lease losses, by `State.wall_ms`, oldest first.
        avoided: Whether it only gets resources that no other node can hold.
        number: The cluster-wide sequence number of its latest loss.
    """

    node: str
    losses_ms: tuple[int, ...]
    avoided: bool
    number: int

    def parts(self) -> tuple[object, ...]:
        return (self.node, self.losses_ms, self.avoided, self.number)


class Suspect(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A resource whose holders died without handing over, and which may have caused that.

    Attributes:
        times: How often that happened.
        at_ms: When it last did, by `State.wall_ms`.
        nodes: The names of these nodes, sorted.
    """

    resource: str
    times: int
    at_ms: int
    nodes: tuple[str, ...]

    def parts(self) -> tuple[object, ...]:
        return (self.resource, self.times, self.at_ms, self.nodes)


class Impairment(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The reason why a node has given up on resources; see `decide.placement.impairments` for the rules.

    Attributes:
        resource: A resource that failed on this node and works on another.
        reason: Its error message, or "" until the node knows whether the fault is local.
        failures: The number of such resources.
    """

    resource: str = ""
    reason: str = ""
    failures: int = 0

    def parts(self) -> tuple[object, ...]:
        return (self.resource, self.reason, self.failures)


class RebalanceState(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The state of delayed rebalancing; see `decide.placement.rebalance_delay` for the rules.

    Attributes:
        counted: The newest incarnation included in rebalancing. 0 includes each node as soon as it joins.
        uncordoned: The nodes uncordoned since `counted` was set.
        nodes, losses: The number of live nodes and the number of the latest loss when `counted` was set.
        unstable: By name.
        suspects: The resources that may be crashing their holders, by id; see `decide.placement.isolation`.
    """

    counted: int = 0
    nodes: int = 0
    unstable: tuple[Unstable, ...] = ()
    losses: int = 0
    uncordoned: tuple[str, ...] = ()
    suspects: tuple[Suspect, ...] = ()

    def parts(self) -> tuple[object, ...]:
        unstable = tuple([one.parts() for one in self.unstable])
        suspects = tuple([one.parts() for one in self.suspects])
        return (self.counted, self.nodes, unstable, self.losses, self.uncordoned, suspects)
