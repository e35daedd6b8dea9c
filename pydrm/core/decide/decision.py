"""The result of a decider."""

import msgspec

from pydrm.core.state.changes import Change
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.responses import CommandResponse, Reason, Rejected
from pydrm.core.state.state import State


class Decision(msgspec.Struct, frozen=True):
    """
    The response to a command, and the changes to write, in order.

    Attributes:
        bug: The exception that the decider raised, if any.
    """

    response: CommandResponse
    changes: tuple[Change, ...] = ()
    bug: Exception | None = None


def rejected(reason: Reason, detail: str = "") -> Decision:
    return Decision(Rejected(reason, detail))


def current(state: State, name: str, incarnation: int) -> Node | Rejected:
    """Return the node if *incarnation* is its latest and has a live lease; otherwise return a rejection."""
    node = state.nodes.get(name)
    if node is None or node.incarnation != incarnation:
        return Rejected(Reason.SUPERSEDED, f"{name} is at incarnation {node.incarnation if node else 0}")
    if not node.is_alive:
        return Rejected(Reason.EXPIRED, f"incarnation {incarnation} of {name} has ended")
    return node
