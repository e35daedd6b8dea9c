"""`warn_of_suspects`: warns of resources that may end the processes of their holders; see `core.suspects`."""

from __future__ import annotations

from collections.abc import Iterable

from pydrm.core.state.changes import AssignmentChanged, Cause, Change
from pydrm.core.state.state import State
from pydrm.core.suspects import suspicion
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.agent.suspects")


def warn_of_suspects(node: str, state: State, changes: Iterable[Change]) -> None:
    """Log a suspicion if one of its resources has lost its holder by *changes*."""
    found = suspicion(state)
    if found is None:
        return
    lost = {
        change.assignment.resource
        for change in changes
        if isinstance(change, AssignmentChanged) and change.cause is Cause.EXPIRED
    }
    if not lost.isdisjoint(found.resources):
        _log.warning("%s", found, extra=event("node.suspects", node=node))
