"""
`Evenness`: which nodes wait for their share of the resources; `Unstable`, a node that lost its lease; `Suspect`, a
resource that may have ended it; and `Impairment`, why a node cannot open resources.
"""

from __future__ import annotations

import msgspec


class Unstable(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node that ended without handing over.

    Attributes:
        losses_ms: When it did so of late, by `State.wall_ms`; the oldest first.
        passed_over: It gets nothing that another node can hold.
        number: Counts all losses of the cluster, and names this node's newest one.
    """

    node: str
    losses_ms: tuple[int, ...]
    passed_over: bool
    number: int

    def parts(self) -> tuple[object, ...]:
        return (self.node, self.losses_ms, self.passed_over, self.number)


class Suspect(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A resource whose holders ended without handing over.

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
    Why a node has given resources up; `decide.impairments` has the rules.

    Attributes:
        resource: One that failed there and works on another node.
        reason: Its error, in words. "": the node has yet to find out whether the fault is its own.
        failures: How many such resources there were.
    """

    resource: str = ""
    reason: str = ""
    failures: int = 0

    def parts(self) -> tuple[object, ...]:
        return (self.resource, self.reason, self.failures)


class Evenness(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    Which nodes wait for their share; `decide.evenness` has the rules.

    Attributes:
        counted: The newest incarnation that has been given its share. 0: each gets it as soon as it joins.
        uncordoned: Nodes whose cordon has ended since.
        nodes, losses: How many nodes lived when `counted` was set, and the number of the newest loss then.
        unstable: By name.
        suspects: The resources that may end their holders, by id; `decide.isolation` has the rules.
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
