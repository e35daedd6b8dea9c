"""Ends the lease of a process that is known to have exited, without waiting for it to expire. Sans I/O."""

from __future__ import annotations

import math
from collections.abc import Iterator

from pydrm.core.commands.nodes import Expire
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State
from pydrm.engine import is_of_process
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.agent.leading")

_EXPIRE_AGAIN_S = 0.2
_EXITS_KEPT = 256


class Exits:
    """
    The processes that have exited most recently.

    An exit is remembered after the lease has ended, because a Join of that process may still be in the log.
    """

    def __init__(self) -> None:
        # By node and process: the last proposal, and when it was made.
        self._exits: dict[tuple[str, str], tuple[Expire | None, float]] = {}

    def note(self, node: str, process: str) -> None:
        """Record that *process* of *node* has exited. Idempotent."""
        self._exits.setdefault((node, process), (None, -math.inf))
        if len(self._exits) > _EXITS_KEPT:
            del self._exits[next(iter(self._exits))]

    def include(self, node: Node | None) -> bool:
        """Return whether the process of this incarnation has exited."""
        return node is not None and any(is_of_process(node, process) for _, process in self._exits)

    def due(self, now: float, state: State) -> Iterator[Expire]:
        """Yield an Expire for each exited process that has a lease. Call it on the leader only."""
        for (name, process), (proposed, proposed_at) in self._exits.items():
            node = state.nodes.get(name)
            if node is not None and node.lives and is_of_process(node, process):
                # A last renewal may overtake the proposal, which is then repeated with the new count.
                expire = Expire(name, node.incarnation, node.count)
                if proposed is None:
                    _log.info("%s's process exited; ending its lease", name, extra=event("node.lease_ended", node=name))
                if expire != proposed or now - proposed_at >= _EXPIRE_AGAIN_S:
                    self._exits[name, process] = (expire, now)
                    yield expire
