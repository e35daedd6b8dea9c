"""
Decisions about nodes that have left: `ForgetNode`, and which ones are forgotten without being asked.

A node without a vote may have a new name at each start. So only the newest of those that left are kept.
"""

from __future__ import annotations

from pydrm.core.commands.nodes import ForgetNode
from pydrm.core.decide.protocol import in_force
from pydrm.core.decide.transitions.decision import Decision, refused
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.changes import Change, NodeForgotten, WatermarkDropped
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State

LEFT_KEPT = 100


def decide_forget_node(state: State, command: ForgetNode) -> Decision:
    node = state.nodes.get(command.node)
    if node is None:
        return refused(Reason.NOT_FOUND, f"no node is called {command.node}")
    if node.incarnation != command.incarnation:
        return refused(Reason.STALE, f"{node.name} is at incarnation {node.incarnation}")
    if state.settings is not None and state.settings.voter(node.name) is not None:
        return refused(Reason.INVALID, f"{node.name} has a vote: pydrm nodes remove {node.name}")
    if node.lives:
        return refused(Reason.INVALID, f"{node.name} is alive: stop it first")
    if node.name in _with_handles(state):
        return refused(Reason.INVALID, f"{node.name} may still have resources open; try again when others hold them")
    return Decision(Done(removed=1), _forget(state, [node]))


def surplus(state: State, joining: str) -> tuple[Change, ...]:
    """The changes that forget the oldest nodes without a vote that left, if there are more than `LEFT_KEPT`."""
    settings = state.settings
    if settings is None or not in_force(settings, 2) or len(state.nodes) <= LEFT_KEPT:
        return ()
    kept = {joining, *(voter.name for voter in settings.voters)}
    left = [node for node in state.nodes.values() if not node.lives and node.name not in kept]
    if len(left) <= LEFT_KEPT:
        return ()
    busy = _with_handles(state)
    oldest = sorted(left, key=lambda node: node.incarnation)[:-LEFT_KEPT]
    return _forget(state, [node for node in oldest if node.name not in busy])


def _with_handles(state: State) -> set[str]:
    """The names of the nodes that may have a handle for a resource, also one that was taken from them by force."""
    return {name for name, _ in state.index.handles}


def _forget(state: State, nodes: list[Node]) -> tuple[Change, ...]:
    if not nodes:
        return ()
    names = {node.name for node in nodes}
    watermarks = sorted(by for by in state.watermarks if by[0] in names)
    return (*(WatermarkDropped(*by) for by in watermarks), *(NodeForgotten(node.name) for node in nodes))
