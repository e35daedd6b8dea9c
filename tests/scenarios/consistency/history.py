"""
What the callers and handlers of one run saw. It imports nothing from pydrm.

Times are seconds on one true clock that all processes share, which only a simulation has.
"""

import enum
import math
from dataclasses import dataclass, field
from typing import NamedTuple


class Outcome(enum.Enum):
    """The result of a call that returned nothing."""

    UNKNOWN = "unknown"  # it timed out, or its process died: it may take effect once, at any later time, or never
    REJECTED = "rejected"  # it raised a definite error, so it must never take effect


class Reading(NamedTuple):
    """
    What a node's own state says about one resource. The default is a resource that doesn't exist.

    Attributes:
        version: The value of the `add` that defined it.
        checkpoint: The value of the `set_checkpoint` from which its checkpoint descends.
        is_closing: Whether the cluster still waits for the holder of a removed resource with this id.
    """

    version: int | None = None
    checkpoint: int | None = None
    is_paused: bool = False
    is_closing: bool = False


@dataclass(eq=False)
class Call:
    """
    One call of the API.

    Attributes:
        name: "add", "remove", "pause", "resume", "set_checkpoint", "read" or "publish".
        value: The version, checkpoint or event that it writes. Only the repeated `publish` of an event shares one.
        result: An `Outcome`, or else a `Reading` for "read", whether the event was new for "publish", True for "add",
            and whether the resource was found for the others.
        after: The calls that it must follow, although their times may overlap with its own.
    """

    name: str
    resource: str
    value: int | None
    process: str
    began: float
    ended: float = math.inf
    result: Outcome | Reading | bool = Outcome.UNKNOWN
    after: tuple[Call, ...] = field(default=(), repr=False)

    def __str__(self) -> str:
        return f"{self.began:9.4f} to {self.ended:9.4f} {self.process} {self.name}({self.value}) -> {self.result}"


class Act(NamedTuple):
    """A moment at which a handler found its hold valid, and so could have written under its fencing token."""

    at: float
    resource: str
    token: int
    process: str


@dataclass
class History:
    """
    Attributes:
        stored_events: The values of the events that each node has at the end, in their order.
    """

    calls: list[Call] = field(default_factory=list)
    acts: list[Act] = field(default_factory=list)
    stored_events: dict[str, list[int]] = field(default_factory=dict)
