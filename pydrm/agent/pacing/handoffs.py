"""
`Handoffs`: how many resources are on their way from this node to their next holder.

A node that gives away a thousand resources could close them all at once. Then each would be without a holder until the
receivers have worked through their queues. Instead the node closes a few, and goes on as the receivers report them
open, like a window of unacknowledged segments. So each resource has only the gap of one small batch. `window` says how
many that are.

When a node joins, all others give it resources at the same time. Then each of them has its part of that window.

It goes on when half of the window is over, not for each single one. So resources go in groups, and so do the reports on
them: each entry of the log costs every node much more than a resource in it.
"""

from __future__ import annotations

from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Phase
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.state import State

QUEUED = 6


class Handoffs:
    """
    Args:
        window: How many handoffs may be under way at least.
        window_most: And at most.
        patience_s: How long one handoff counts at most, so that a slow third party cannot stop a drain.

    Attributes:
        part: Which part of the window is for this node; see `part_of`.
    """

    def __init__(self, window: int, *, window_most: int | None = None, patience_s: float = 1.0) -> None:
        self.part = 1.0
        self._window = Window(window, window_most or window)
        self._patience_s = patience_s
        self._under_way: dict[AssignmentKey, tuple[int, float]] = {}  # token, and when it began
        self._rests = False

    @property
    def any(self) -> bool:
        """Whether any handoff is under way."""
        return bool(self._under_way)

    @property
    def most(self) -> int:
        """How many may be under way."""
        return max(round(self._window.size * self.part), 1)

    @property
    def full(self) -> bool:
        """Whether no more may begin until some are over."""
        return self._rests

    def began(self, key: AssignmentKey, token: int, now: float) -> None:
        """Count the handle under *token*, which is about to be closed so that another node can open it."""
        self._under_way[key] = (token, now)
        self._rests = len(self._under_way) >= self.most

    def keep_pace(self, per_s: float) -> None:
        """Have so many handoffs done each second, if the window's largest size is enough for that."""
        self._window.pace_per_s = per_s

    def update(self, state: State, now: float) -> None:
        """Drop the handoffs that are over according to *state*, or have taken too long."""
        if not self._under_way:
            return
        takers = any(node.state is NodeState.ALIVE for node in list(state.nodes.values()))
        for key, (token, began) in list(self._under_way.items()):
            if now - began >= self._patience_s or is_over(state.assignments.get(key), token, takers=takers):
                del self._under_way[key]
                self._window.note(began, now)
        self._rests = self._rests and len(self._under_way) > self.most // 2

    def clear(self) -> None:
        self._under_way.clear()
        self._rests = False


def part_of(state: State, node: str) -> float:
    """
    Return which part of the receivers' time is for what *node* gives, if fewer nodes receive than give.

    On any thread.
    """
    nodes = [record for record in list(state.nodes.values()) if record.state is NodeState.ALIVE]
    loads = {record.name: state.index.load.get(record.name, 0) for record in nodes}
    if node not in loads:
        return 1.0  # it stops, and the others receive
    mean = sum(loads.values()) / len(loads)
    givers = sum(load > mean for load in loads.values())
    return min((len(loads) - givers) / givers, 1.0) if givers else 1.0


def is_over(assignment: Assignment | None, token: int, *, takers: bool) -> bool:
    """
    Whether the handoff from the handle under *token* needs no more waiting.

    That includes a receiver that tried to open the resource and failed: waiting would not help it. *takers* tells
    whether any node is left that could be the next holder.
    """
    if assignment is None or assignment.phase is Phase.PARKED:
        return True
    if assignment.phase is Phase.WAITING:
        return not takers
    holder = assignment.holder
    assert holder is not None
    if holder.token == token:
        # This node still closes it, however long that takes: the patience is for the receiver.
        return assignment.phase is Phase.REMOVING
    return holder.condition.settled


class Window:
    """
    The number of handoffs that may be in flight at once. Sans I/O.

    Once the nodes and the third party are saturated, a larger window only leaves resources without a holder for longer.
    The window therefore adapts to the handoff latency, as TCP Vegas and FAST TCP adapt to the round-trip time: it is
    the size that the lowest latency allows without queueing, plus `QUEUED`. A third party that takes half a second to
    accept a connection gets a large window, and a busy machine gets a small one.

    A stopping node must finish by a deadline and drops the remaining resources. Its window is also large enough to meet
    that deadline, and it queues twice as many handoffs because several nodes receive them.

    Attributes:
        size: How many handoffs may be under way.
        pace_per_s: How many have to be over each second.
    """

    def __init__(self, least: int, most: int) -> None:
        self.size = least
        self.pace_per_s = 0.0
        self._least = least
        self._most = most
        self._quickest_s = float("inf")
        self._round_began = float("-inf")
        self._took_s: list[float] = []

    def note(self, began: float, now: float) -> None:
        """Note that a handoff which began at *began* is over."""
        took_s = max(now - began, 1e-6)
        self._quickest_s = min(self._quickest_s, took_s)
        self._took_s.append(took_s)
        if began < self._round_began:
            return
        # The first one that began after the last change of the size: now its effect can be seen.
        mean_s = sum(self._took_s) / len(self._took_s)
        queued = 2 * QUEUED if self.pace_per_s else QUEUED
        aim = max(self.size * self._quickest_s / mean_s + queued, self.pace_per_s * mean_s)
        self.size = round(min(max((self.size + aim) / 2, self._least), self._most))
        self._round_began = now
        self._took_s.clear()
