"""`Cordon`: a node that is to get nothing new, by its name."""

from __future__ import annotations

import msgspec


class Cordon(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node that is to get nothing new; `decide.cordons` has the rules.

    Attributes:
        drains: It is to hand over its resources, too.
        since_ms: When an operator asked for it, by `State.wall_ms`.
    """

    node: str
    drains: bool = False
    since_ms: int = 0

    def parts(self) -> tuple[object, ...]:
        return (self.node, self.drains, self.since_ms)
