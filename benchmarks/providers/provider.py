"""
The provider of a `Case`, and the result that its record gives.

Its limits and bans are those of `tests.scenarios.rate_limits`, with one meter for each scope. Clients call it without
sockets.
"""

import asyncio
import contextlib
import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random
from statistics import fmean

from benchmarks.providers.case import INCIDENT_AT_S, LONG_POLL_WAIT_S, Case, Status
from tests.scenarios.rate_limits.provider import Ban, Meter, now

STEP_S = 10
_FAILURE_LATENCY_S = 0.03
# The usual pause between two long polls isn't lost time.
_LONG_POLL_PAUSE_S = 0.3


@dataclass(frozen=True)
class Result:
    """
    Attributes:
        lost_s: A healthy customer's mean time without a connection or with an overdue poll, or the mean delay of its
            events. It excludes an outage itself, and the time after the run.
        held_twice: How often a customer has opened a second connection.
        accepted, failed: The number of requests in each step of `STEP_S`.
    """

    lost_s: float
    bans: int = 0
    held_twice: int = 0
    accepted: Counter[int] = field(default_factory=Counter)
    failed: Counter[int] = field(default_factory=Counter)


@dataclass
class _Period:
    start: float
    end: float = math.inf


class Provider:
    """Limits, random errors and the record start with `begin`. Failing customers fail before that too."""

    def __init__(self, case: Case) -> None:
        self.names = [f"r{number}" for number in range(case.count)]
        self._case = case
        self._random = Random(f"provider {case.seed}")
        failing_count = math.ceil(case.failing.share * case.count) if case.failing else 0
        self._failing = set(self._random.sample(self.names, failing_count))
        limits = [Ban(case.ban_after), case.limit] if case.ban_after else [case.limit]
        self._meters: dict[str, Meter] = defaultdict(lambda: Meter(limits, self._random))
        self._window_offset_s = 60 * self._random.random()
        self._began = math.inf
        self._open: dict[str, asyncio.Future[Status]] = {}
        self._served: dict[str, list[_Period]] = {name: [] for name in self.names if name not in self._failing}
        self._events: dict[str, _Period] = {}
        self._accepted: Counter[int] = Counter()
        self._failed: Counter[int] = Counter()
        self._held_twice = 0

    def has_served_all(self) -> bool:
        return all(self._served.values())

    def begin(self) -> None:
        self._began = now()
        if self._case.incident and self._case.incident.kind == "outage":
            asyncio.get_running_loop().call_later(INCIDENT_AT_S, self._drop_all)

    def expect(self, name: str, event: str) -> None:
        """Record that *event* is being published for the customer *name*."""
        if name not in self._failing:
            self._events[event] = _Period(now())

    async def request(self, name: str, node: str, event: str | None = None) -> tuple[Status, int]:
        """Return the status of the response, and its Retry-After or 0. For a "timeout", never return."""
        await asyncio.sleep(self._random.uniform(0.005, 0.015))
        meter = self._meters[{"all": "", "node": node, "customer": name}[self._case.scope]]
        at_s = now() - self._began
        status, retry_after = self._decide(name, meter, at_s)
        if at_s >= 0:
            (self._accepted if status == 200 else self._failed)[int(at_s // STEP_S)] += 1
        if status == 200:
            return await self._serve(name, meter, event), 0
        await asyncio.sleep(math.inf if status == "timeout" else _FAILURE_LATENCY_S)
        return status, retry_after

    @contextlib.contextmanager
    def connected(self, name: str, longest_s: float = math.inf) -> Iterator[asyncio.Future[Status]]:
        """Record a connection. Yield a future that completes when either side ends it."""
        self._held_twice += name in self._open and not self._open[name].done()
        self._open[name] = ended = asyncio.Future()
        self._served[name].append(period := _Period(now()))
        lasts_s = self._random.expovariate(1 / self._case.every_s) if self._case.every_s else math.inf
        timer = asyncio.get_running_loop().call_later(min(lasts_s, longest_s), _end, ended, 200)
        try:
            yield ended
        finally:
            timer.cancel()
            _end(ended, "reset")
            period.end = now() + (_LONG_POLL_PAUSE_S if self._case.kind == "long-poll" else 0)

    def result(self) -> Result:
        if self._case.kind == "webhook":
            lost_s = fmean(self._lost_s(delay.start, delay.end) for delay in self._events.values())
        else:
            lost_s = fmean(map(self._lost_between_s, self._served.values()))
        bans = sum(meter.bans for meter in self._meters.values())
        return Result(lost_s, bans, self._held_twice, self._accepted, self._failed)

    def _drop_all(self) -> None:
        for ended in self._open.values():
            _end(ended, "reset")

    def _decide(self, name: str, meter: Meter, at_s: float) -> tuple[Status, int]:
        case, incident = self._case, self._case.incident
        in_incident = incident and 0 <= at_s - INCIDENT_AT_S < incident.seconds
        if in_incident and (incident.kind == "outage" or self._random.random() < 0.5):
            return incident.status, 0
        if at_s >= 0 and (wait_s := meter.wait_s(at_s + self._window_offset_s) or self._lingers_s(name)):
            return case.rejection, math.ceil(wait_s) if case.retry_after == "exact" else case.retry_after
        if name in self._failing:
            return case.failing.status, case.failing.retry_after
        if at_s >= 0 and case.errors and self._random.random() < case.errors.share:
            return case.errors.status, case.errors.retry_after
        return 200, 0

    def _lingers_s(self, name: str) -> float:
        """Return how much longer the customer's last closed connection counts."""
        periods = self._served.get(name)
        if not periods or periods[-1].end > now():
            return 0
        return max(periods[-1].end + self._case.linger_s - now(), 0)

    async def _serve(self, name: str, meter: Meter, event: str | None) -> Status:
        def finish() -> None:
            meter.in_flight -= 1

        latency_s = self._case.latency_s * self._random.uniform(0.7, 1.3)
        meter.in_flight += 1
        asyncio.get_running_loop().call_later(latency_s, finish)
        match self._case.kind:
            case "long-poll":
                with self.connected(name, LONG_POLL_WAIT_S) as ended:
                    return await ended
            case "poll":
                # The next poll isn't overdue while it is within pydrm's jitter.
                self._served[name].append(_Period(now(), now() + 1.1 * self._case.every_s + 0.5))
            case "webhook":
                self._events[event].end = min(self._events[event].end, now())
        await asyncio.sleep(latency_s)
        return 200

    def _lost_between_s(self, served: list[_Period]) -> float:
        periods = [_Period(0, self._began), *served, _Period(now())]
        return sum(self._lost_s(earlier.end, later.start) for earlier, later in pairwise(periods))

    def _lost_s(self, start: float, end: float) -> float:
        """Return the part of a period that is within the run, but not within an outage."""
        from_s, until_s = max(start - self._began, 0), min(end, now()) - self._began
        lost_s = until_s - from_s
        if (incident := self._case.incident) and incident.kind == "outage":
            lost_s -= max(min(until_s, INCIDENT_AT_S + incident.seconds) - max(from_s, INCIDENT_AT_S), 0)
        return max(lost_s, 0)


def _end(connection: asyncio.Future[Status], status: Status) -> None:
    if not connection.done():
        connection.set_result(status)
