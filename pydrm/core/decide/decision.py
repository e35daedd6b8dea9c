"""`Decision`: the result of deciding about a command."""

from __future__ import annotations

import msgspec

from pydrm.core.state.answers import Answer, Reason, Refused
from pydrm.core.state.changes import Change
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State


class Decision(msgspec.Struct, frozen=True):
    """
    The answer to a command, and the changes to write, in order.

    Attributes:
        bug: The exception that deciding raised, if it did.
    """

    answer: Answer
    changes: tuple[Change, ...] = ()
    bug: Exception | None = None


def refused(reason: Reason, detail: str = "") -> Decision:
    return Decision(Refused(reason, detail))


def current(state: State, name: str, incarnation: int) -> Node | Refused:
    """The node, if this is its newest incarnation and its lease has not ended; otherwise the refusal of its command."""
    node = state.nodes.get(name)
    if node is None or node.incarnation != incarnation:
        return Refused(Reason.SUPERSEDED, f"{name} is at incarnation {node.incarnation if node else 0}")
    if not node.lives:
        return Refused(Reason.EXPIRED, f"incarnation {incarnation} of {name} has ended")
    return node
