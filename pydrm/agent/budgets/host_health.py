"""`HostHealth`: tells a host that rejects everything from one that accepts other resources or other nodes."""

from collections.abc import Callable
from itertools import islice

from pydrm.agent.cluster import Cluster
from pydrm.core.state.history import Happened
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.budgets import host_of
from pydrm.core.state.records.definitions import Definition
from pydrm.system.clock import Clock

# Results are cached for this long, because thousands of resources may be rejected at once.
_CACHE_S = 1.0
_CACHE_MAX = 1000

# Takes about 20 ms on the application's event loop.
_SCAN_MAX = 20_000

# When a large provider is down, thousands of hosts fail at once, and scanning nonstop would cost the node its lease.
# Scans are therefore limited to 10% of the loop's time, in bursts of up to 50 ms.
_SCAN_FRACTION = 0.1
_AHEAD_S = 0.5

# A resource that moves with overlap is already open when it is assigned.
_OPENINGS = (Happened.OPEN, Happened.ASSIGNED)
# Bounds the cost of a rejection.
_ROWS_MAX = 200


class HostHealth:
    """
    Checks whether any other resource at a third party is open, on any node.

    One host may run many services. A 503 from one of them must not stop the others, whichever nodes hold them.

    Args:
        third_party_of: Returns the name of a definition's third party, or "" if it has none.
    """

    def __init__(self, cluster: Cluster, clock: Clock, third_party_of: Callable[[Definition], str]) -> None:
        self._cluster = cluster
        self._clock = clock
        self._third_party_of = third_party_of
        self._cache: dict[str, tuple[float, str]] = {}
        self._next_scan_at = float("-inf")  # when the scans so far are back within their share of the time

    def has_other_open(self, third_party: str, rejected: str) -> bool:
        """
        Return whether a resource other than *rejected* is open at *third_party*.

        This is best effort: scans are rate limited, and cover only some of the resources if there are very many.
        """
        now = self._clock.now()
        until, found = self._cache.get(third_party, (now, ""))
        if self._next_scan_at < now + _AHEAD_S and (now >= until or found == rejected):
            found = self._open_at(third_party, rejected)
            self._next_scan_at = max(self._next_scan_at, now) + (self._clock.now() - now) / _SCAN_FRACTION
            if len(self._cache) >= _CACHE_MAX:
                self._cache.clear()
            self._cache[third_party] = (now + _CACHE_S, found)
        return found not in ("", rejected)

    def opened_elsewhere(self, third_party: str, group: str, *, node: str, since_row: int) -> bool:
        """
        Return whether a node other than *node* has opened a resource since that row of the history.

        The resource must belong to *group*, or be at *third_party* if *group* is "". It must also still be open,
        because some servers accept a connection only to close it with "too many requests".
        """
        state = self._cluster.state
        host = host_of(third_party).encode()
        for row in state.history.since(max(since_row, state.history.next_number - _ROWS_MAX)):
            if row.happened not in _OPENINGS or row.node == node:
                continue
            holder = state.holder_of(row.resource)
            record = state.records.get(row.resource)
            if record is None or holder is None or holder.condition is not Condition.OPEN:
                continue
            if group:
                if record.definition.group == group:
                    return True
            elif host in record.definition.fields and self._third_party_of(record.definition) == third_party:
                return True
        return False

    def _open_at(self, third_party: str, rejected: str) -> str:
        """Return the id of a resource other than *rejected* that is open at *third_party*; "" if there is none."""
        state = self._cluster.state
        # Searching for the host name is a hundred times faster than decoding the definition.
        host = host_of(third_party).encode()
        for assignment in list(islice(state.assignments.values(), _SCAN_MAX)):
            holder = assignment.holder
            if holder is None or holder.condition is not Condition.OPEN or assignment.resource == rejected:
                continue
            record = state.records.get(assignment.resource)
            if record is None or host not in record.definition.fields:
                continue
            if self._third_party_of(record.definition) == third_party:
                return assignment.resource
        return ""
