"""
`HostHealth`: finds out whether anything else at a third party is open on any node.

Behind one host there may be many services. A 503 of one of them must not stop the others, whichever nodes hold them.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from pydrm.agent.cluster import Cluster
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.budgets import host_of
from pydrm.core.state.records.definitions import Definition
from pydrm.system.clock import Clock

# An answer counts for this long, because thousands of resources may be refused at once.
_KNOWN_S = 1.0
_KNOWN_MAX = 1000

# Some 20 ms on the app's loop.
_LOOKED_AT_MAX = 20_000

# When a large provider is down, thousands of hosts refuse at once, and a loop that did nothing but look would cost the
# node its lease. So looks take a tenth of its time, and a twentieth of a second at once.
_PART = 0.1
_AHEAD_S = 0.5


class HostHealth:
    """
    Args:
        third_party_of: Returns the name of the third party of a definition; "" if it has none.
    """

    def __init__(self, cluster: Cluster, clock: Clock, third_party_of: Callable[[Definition], str]) -> None:
        self._cluster = cluster
        self._clock = clock
        self._third_party_of = third_party_of
        self._known: dict[str, tuple[float, str]] = {}
        self._earned_at = float("-inf")  # when the looks so far have taken no more than their part of the time

    def work(self, third_party: str, refused: str) -> bool:
        """
        Whether a resource at *third_party* is open that is not *refused*, as far as there is time to look.

        Of very many resources, only some are looked at.
        """
        now = self._clock.now()
        until, found = self._known.get(third_party, (now, ""))
        if self._earned_at < now + _AHEAD_S and (now >= until or found == refused):
            found = self._open_at(third_party, refused)
            self._earned_at = max(self._earned_at, now) + (self._clock.now() - now) / _PART
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[third_party] = (now + _KNOWN_S, found)
        return found not in ("", refused)

    def _open_at(self, third_party: str, refused: str) -> str:
        """Return the id of a resource other than *refused* that is open at *third_party*; "" if there is none."""
        state = self._cluster.state
        # To look for the name of the host takes a hundredth of the time that it takes to read a definition.
        host = host_of(third_party).encode()
        for assignment in list(islice(state.assignments.values(), _LOOKED_AT_MAX)):
            holder = assignment.holder
            if holder is None or holder.condition is not Condition.OPEN or assignment.resource == refused:
                continue
            record = state.records.get(assignment.resource)
            if record is None or host not in record.definition.fields:
                continue
            if self._third_party_of(record.definition) == third_party:
                return assignment.resource
        return ""
