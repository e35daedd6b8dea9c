"""
Flow control for resources that move from this node to their next holder.

If a node closed a thousand resources at once, each would have no holder until the receivers had worked through their
queues. Instead, the node closes a few and continues as the receivers report them open, like a window of unacknowledged
TCP segments. Each resource is then only down for the duration of one small batch. `Window` determines the size.

When a node joins, all other nodes hand resources to it at the same time, so each uses a fraction of the window.

Handoffs resume when half of the window has completed, rather than one by one. This batches the resources and their
reports, which matters because a log entry costs every node much more than an extra resource in it.
"""

from __future__ import annotations

from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Phase
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.state import State

QUEUED = 6


class Handoffs:
    """
    Args:
        window: The minimum window size.
        window_most: The maximum window size.
        patience_s: The longest time that a handoff occupies the window, so that a slow third party can't stall a drain.

    Attributes:
        part: This node's fraction of the window; see `part_of`.
    """

    def __init__(self, window: int, *, window_most: int | None = None, patience_s: float = 1.0) -> None:
        self.part = 1.0
        self._window = Window(window, window_most or window)
        self._patience_s = patience_s
        self._under_way: dict[AssignmentKey, tuple[int, float]] = {}  # token, and when it began
        self._rests = False

    @property
    def any(self) -> bool:
        """Whether any handoff is in flight."""
        return bool(self._under_way)

    @property
    def most(self) -> int:
        """The maximum number of handoffs in flight."""
        return max(round(self._window.size * self.part), 1)

    @property
    def full(self) -> bool:
        """Whether new handoffs must wait for others to complete."""
        return self._rests

    def began(self, key: AssignmentKey, token: int, now: float) -> None:
        """Count the handle under *token*, which is about to be closed so that another node can open it."""
        self._under_way[key] = (token, now)
        self._rests = len(self._under_way) >= self.most

    def keep_pace(self, per_s: float) -> None:
        """Aim for *per_s* handoffs per second, as far as the maximum window size allows."""
        self._window.pace_per_s = per_s

    def update(self, state: State, now: float) -> None:
        """Remove the handoffs that have completed according to *state*, or have timed out."""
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
    """Return the fraction of the receivers' capacity that *node* may use if senders outnumber them. Thread-safe."""
    nodes = [record for record in list(state.nodes.values()) if record.state is NodeState.ALIVE]
    loads = {record.name: state.index.load.get(record.name, 0) for record in nodes}
    if node not in loads:
        return 1.0  # this node is stopping, and all others receive
    mean = sum(loads.values()) / len(loads)
    givers = sum(load > mean for load in loads.values())
    return min((len(loads) - givers) / givers, 1.0) if givers else 1.0


def is_over(assignment: Assignment | None, token: int, *, takers: bool) -> bool:
    """
    Return whether the handoff from the handle with *token* has completed.

    A failed attempt by the receiver counts as complete, since waiting wouldn't help. *takers* indicates whether any
    node could still become the next holder.
    """
    if assignment is None or assignment.phase is Phase.PARKED:
        return True
    if assignment.phase is Phase.WAITING:
        return not takers
    holder = assignment.holder
    assert holder is not None
    if holder.token == token:
        # This node is still closing the resource. Keep waiting; the timeout is meant for the receiver.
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
        size: The number of handoffs that may be in flight.
        pace_per_s: The number of handoffs that must complete per second.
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
        """Record the completion of a handoff that started at *began*."""
        took_s = max(now - began, 1e-6)
        self._quickest_s = min(self._quickest_s, took_s)
        self._took_s.append(took_s)
        if began < self._round_began:
            return
        # This is the first handoff started after the last resize, so the effect of that resize is now measurable.
        mean_s = sum(self._took_s) / len(self._took_s)
        queued = 2 * QUEUED if self.pace_per_s else QUEUED
        aim = max(self.size * self._quickest_s / mean_s + queued, self.pace_per_s * mean_s)
        self.size = round(min(max((self.size + aim) / 2, self._least), self._most))
        self._round_began = now
        self._took_s.clear()
