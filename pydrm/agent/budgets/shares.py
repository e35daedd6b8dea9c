"""
This node's share of each group's rate limits. Sans I/O; written on the engine's thread and read from any thread.

A commit per request would cost more than most requests do. Instead, each node uses a share of the rate proportional to
the number of the group's resources that it holds, which every node can compute from the assignments.

    Rule 1.  A decrease takes effect immediately.
    Rule 2.  An increase takes effect one lease_ttl later: the smallest share in that period applies. The log entry that
             increases one node's share decreases another's. A node that hasn't applied that entry within one lease_ttl
             no longer holds anything, because no later entry can have renewed its lease (see `lease`).
    Rule 3.  This node doesn't know its share from before it started tracking, so it starts at 0 and follows rule 2.
    Rule 4.  While no node holds a resource of the group, each has the full rate, so the first resource doesn't wait.

As a result, the shares in use never add up to more than one, however far a node lags behind.
"""

from itertools import dropwhile

from pydrm.core.state.changes import BudgetChanged, BudgetDropped, Change
from pydrm.core.state.state import State

# Pairs of (end time, share), oldest first. Each share is larger than the previous ones.
_Steps = tuple[tuple[float, float], ...]

_FOREVER = float("inf")

# If two shares together lasted less than this fraction of lease_ttl, only the smaller one is kept.
_INTERVAL_MIN = 0.05

_ALMOST_ONE = 1 - 1e-9


class Shares:
    def __init__(self, node: str) -> None:
        self._node = node
        self._steps: dict[str, _Steps] = {}

    def of(self, group: str, now: float, lease_ttl_s: float) -> float:
        """Return this node's current share of the group's rates, from 0 to 1."""
        steps = self._steps.get(group, ())
        return next((share for until, share in steps if until > now - lease_ttl_s), 0.0)

    def groups(self) -> list[str]:
        """Return the groups that have a budget."""
        return list(self._steps)

    def record(self, state: State, change: Change, now: float) -> None:
        """Process a change applied at *now*. Only budget changes are relevant."""
        if isinstance(change, BudgetChanged) and change.budget.group not in self._steps:
            self._begin(state, change.budget.group, now)
        elif isinstance(change, BudgetDropped):
            self._steps.pop(change.group, None)

    def update(self, state: State, now: float) -> None:
        """Compute the shares of all groups whose assignments were changed by the entry applied at *now*."""
        touched = state.index.touched
        for group in touched:
            if group in self._steps:
                self._record(state, group, now)
        touched.clear()

    def restored(self, state: State, now: float) -> None:
        """Start over from *state*, read from a snapshot at *now*."""
        self._steps.clear()
        for group in state.budgets:
            self._begin(state, group, now)
        state.index.touched.clear()

    def _begin(self, state: State, group: str, now: float) -> None:
        self._steps[group] = ((now, 0.0), (_FOREVER, self._share(state, group)))

    def _record(self, state: State, group: str, now: float) -> None:
        share = self._share(state, group)
        *before, (_, newest) = self._steps[group]
        if share == newest:
            return
        lease_ttl_s = state.lease_ttls_s()[1]
        if share > newest:
            if len(before) > 1 and now - before[-2][0] < _INTERVAL_MIN * lease_ttl_s:
                before[-1] = (now, before[-1][1])
            else:
                before.append((now, newest))
        kept = dropwhile(lambda step: step[0] <= now - lease_ttl_s, before)
        smaller = [step for step in kept if step[1] < share]
        self._steps[group] = (*smaller, (_FOREVER, share))

    def _share(self, state: State, group: str) -> float:
        nodes = state.index.groups.get(group)
        return nodes.get(self._node, 0) / sum(nodes.values()) if nodes else 1.0


class TokenBucket:
    """
    A token bucket with a capacity of one, for a rate that may change at any time. It starts out full.

    Every node has its own bucket. With a capacity of one, the cluster exceeds the shared rate by at most one token per
    node in any interval.
    """

    __slots__ = ("_filled_at", "_level")

    def __init__(self) -> None:
        self._level = 1.0
        self._filled_at: float | None = None

    def wait_s(self, now: float, rate_per_s: float) -> float:
        """
        Return how many seconds until the bucket is full at *rate_per_s*: 0 if it is full, infinity at a rate of 0.

        The bucket is refilled at *rate_per_s* for the time since the last call, so call this often if the rate changes.
        """
        if self._filled_at is not None:
            self._level = min(1.0, self._level + max(now - self._filled_at, 0.0) * rate_per_s)
        self._filled_at = now
        if self._level >= _ALMOST_ONE:
            return 0.0
        return (1.0 - self._level) / rate_per_s if rate_per_s > 0 else float("inf")

    def take(self, refills_from: float | None = None) -> None:
        """Empty the bucket. Call it only after `wait_s` has returned 0. By default, it refills from that call."""
        self._level = max(self._level - 1.0, 0.0)
        if refills_from is not None:
            self._filled_at = refills_from
