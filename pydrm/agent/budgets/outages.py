"""
Tells an outage of a third party from the failure of one resource, and retries its resources when the outage ends.

During an outage, each resource backs off for up to 30 seconds, and a resource that failed on every node is quarantined
for a minute. When one of them opens again, its node therefore retries the others and ends their quarantines. This
happens immediately if the kind reports that the third party is healthy.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from itertools import islice
from typing import TypeVar

from pydrm.agent.cluster import Cluster, propose_once
from pydrm.core.commands.resources import EndQuarantine
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.budgets import host_of
from pydrm.core.state.records.definitions import Definition
from pydrm.errors import DrmError
from pydrm.system.clock import Clock

T = TypeVar("T")

# An outage ends once a resource has stayed open for this long. Some servers accept a connection and close it at once.
RECOVERY_CONFIRM_S = 2.0

# Retry this many resources at once and spread the rest over this time, because a server is slow just after starting.
BURST = 10
SPREAD_S = 5.0

# The minimum time between two recoveries. A flapping third party must not get more connections than one that is down.
RECOVERY_INTERVAL_S = 60.0

_STEP_S = 0.05
_THIRD_PARTIES_MAX = 10_000
_RECORDS_PER_ITERATION = 100
_QUARANTINES_PER_ITERATION = 16

# Results are cached for this long, because thousands of resources may be rejected at once.
_CACHE_S = 1.0
_CACHE_MAX = 1000

# Takes about 20 ms on the application's event loop.
_SCAN_MAX = 20_000

# When a large provider is down, thousands of hosts fail at once, and scanning nonstop would cost the node its lease.
# Scans are therefore limited to 10% of the loop's time, in bursts of up to 50 ms.
_SCAN_FRACTION = 0.1
_AHEAD_S = 0.5


class Outages:
    """
    Args:
        third_party_of: Returns the name of a definition's third party, or "" if it has none.
    """

    def __init__(self, cluster: Cluster, clock: Clock, third_party_of: Callable[[Definition], str]) -> None:
        self._cluster = cluster
        self._clock = clock
        self._third_party_of = third_party_of
        self._waiting: dict[str, dict[int, asyncio.Future[None]]] = {}
        self._healthy_since: dict[str, float] = {}
        self._ended_at: dict[str, float] = {}
        self._any = asyncio.Event()
        self._tasks: asyncio.TaskGroup | None = None

    def wait(self, third_party: str, token: int) -> asyncio.Future[None]:
        """
        Record that the handle with *token* failed while this node had nothing open at *third_party*.

        Return a future that completes when the handle should retry.
        """
        if third_party not in self._waiting and len(self._waiting) >= _THIRD_PARTIES_MAX:
            del self._waiting[next(iter(self._waiting))]
        again = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(third_party, {})[token] = again
        return again

    def forget(self, third_party: str, token: int) -> None:
        """Discard the future that `wait` created for *token*, if any, after the handle has exited."""
        self._waiting.get(third_party, {}).pop(token, None)

    def record(self, third_party: str, *, works: bool, responds: bool = False) -> None:
        """
        Record that this node opened its first resource at *third_party*, or closed its last one.

        *responds* indicates that the third party is known to be healthy, beyond merely accepting a connection.
        """
        if not works:
            self._healthy_since.pop(third_party, None)
        elif responds:
            self._over([third_party])
        elif third_party in self._waiting:
            self._healthy_since[third_party] = self._clock.now()
            self._any.set()

    async def run(self) -> None:
        """Trigger retries after outages, until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            while True:
                await self._any.wait()
                self._any.clear()
                while self._healthy_since:
                    await self._clock.sleep(RECOVERY_CONFIRM_S / 4)
                    now = self._clock.now()
                    self._ended_at = {name: at for name, at in self._ended_at.items() if now - at < RECOVERY_INTERVAL_S}
                    work = [name for name, since in self._healthy_since.items() if now - since >= RECOVERY_CONFIRM_S]
                    over = frozenset(work).difference(self._ended_at)
                    self._over(over)
                    for third_party in work:
                        del self._healthy_since[third_party]
                    self._ended_at |= dict.fromkeys(over, now)

    def _over(self, third_parties: Iterable[str]) -> None:
        """Retry all resources at *third_parties*."""
        over = frozenset(third_parties)
        if over and self._tasks is not None:
            self._tasks.create_task(self._end(over), name="pydrm end of outages")

    async def _end(self, third_parties: frozenset[str]) -> None:
        # Run concurrently, because hundreds of outages may end when a node's network comes back.
        await asyncio.gather(*map(self._retry, third_parties))
        await end_quarantines(self._cluster, lambda definition: self._third_party_of(definition) in third_parties)

    async def _retry(self, third_party: str) -> None:
        async for again in paced(list(self._waiting.pop(third_party, {}).values()), self._clock):
            if not again.done():
                again.set_result(None)


async def paced(waiting: Sequence[T], clock: Clock) -> AsyncIterator[T]:
    """Yield each of *waiting* when it is its turn to retry after an outage."""
    per_step = max(1, round(len(waiting) * _STEP_S / SPREAD_S))
    for number, one in enumerate(waiting):
        if number >= BURST and number % per_step == 0:
            await clock.sleep(_STEP_S)
        yield one


async def end_quarantines(cluster: Cluster, is_affected: Callable[[Definition], bool]) -> None:
    """End the quarantines of the resources that an outage has affected."""
    state = cluster.state
    ends = []
    for checked_at, (resource, number) in enumerate(list(state.quarantined.items()), 1):
        if checked_at % _RECORDS_PER_ITERATION == 0:
            await asyncio.sleep(0)
        record = state.records.get(resource)
        if record is not None and is_affected(record.definition):
            ends.append(EndQuarantine(resource, number))
    # If this fails, the quarantines expire on their own.
    with contextlib.suppress(DrmError):
        for begin in range(0, len(ends), _QUARANTINES_PER_ITERATION):
            batch = ends[begin : begin + _QUARANTINES_PER_ITERATION]
            await asyncio.gather(*(propose_once(cluster, end) for end in batch))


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

    def work(self, third_party: str, rejected: str) -> bool:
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
