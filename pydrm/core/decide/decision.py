"""The result of a decider."""

from __future__ import annotations

import msgspec

from pydrm.core.state.answers import Answer, Reason, Refused
from pydrm.core.state.changes import Change
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State


class Decision(msgspec.Struct, frozen=True):
    """
    The response to a command, and the changes to write, in order.

    Attributes:
        bug: The exception that the decider raised, if any.
    """

    answer: Answer
    changes: tuple[Change, ...] = ()
    bug: Exception | None = None


def refused(reason: Reason, detail: str = "") -> Decision:
    return Decision(Refused(reason, detail))


def current(state: State, name: str, incarnation: int) -> Node | Refused:
    """Return the node if *incarnation* is its latest and has a live lease; otherwise return a rejection."""
    node = state.nodes.get(name)
    if node is None or node.incarnation != incarnation:
        return Refused(Reason.SUPERSEDED, f"{name} is at incarnation {node.incarnation if node else 0}")
    if not node.lives:
        return Refused(Reason.EXPIRED, f"incarnation {incarnation} of {name} has ended")
    return node
