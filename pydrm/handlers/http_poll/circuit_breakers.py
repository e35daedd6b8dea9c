"""
`CircuitBreakers`: suspends this node's requests to failing hosts and URLs. Sans I/O.

Each host has a circuit breaker (Nygard, "Release It!", 2007), so thousands of pollers do not send requests to a host
that is down. Each node has its own breakers, because a host may be unreachable from one node only.

    failure                                  counted by the breaker of
    connection failed                        the host
    no response, or a status of 500 or more  the URL, because one host may front many services

    closed     Requests are sent. After FAILURES_MAX failures in a row the breaker opens.
    open       No request is sent, for a time that doubles with each failed probe.
    half-open  That time has passed. One request is sent as a probe, and its result closes or opens the breaker.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any

import attrs

from pydrm.agent.handles.failure import FailedAttempt

FAILURES_MAX = 5
OPEN_INITIAL_S = 1.0
OPEN_MAX_S = 60.0
HOSTS_MAX = 10_000

_NO_FAILURE = FailedAttempt("")


@attrs.define
class _CircuitBreaker:
    """
    The state of one breaker.

    Attributes:
        failures: The number of consecutive failures.
        open_s: How long the breaker stays open when it opens next.
        until: When the next probe may be sent.
        probe_until: When a probe without a result counts as lost.
        failure: Why the last request failed.
    """

    failures: int = 0
    open_s: float = OPEN_INITIAL_S
    until: float = float("-inf")
    probe_until: float = float("-inf")
    failure: FailedAttempt = _NO_FAILURE


class CircuitBreakers:
    """Circuit breakers by host and URL. A host is any hashable key, such as an origin and its proxy."""

    def __init__(self) -> None:
        # Keyed by host and URL, with "" for the host itself, because a URL without a path may equal its host. Only
        # contains entries whose last request failed.
        self._circuits: dict[tuple[Hashable, str], _CircuitBreaker] = {}

    def admit(self, host: Hashable, now: float, timeout_s: float, *, url: str = "") -> float:
        """
        Return the seconds until a request to *url* at *host* is allowed, or 0 if it is allowed now.

        If the result is 0, the caller must report the outcome with `succeeded`, `failed` or `failed_behind`. A probe
        that is never reported counts as lost after *timeout_s*.
        """
        circuits = self._open(host, url)
        wait_s = max((max(circuit.until, circuit.probe_until) - now for circuit in circuits), default=0.0)
        if wait_s > 0:
            return wait_s
        for circuit in circuits:
            circuit.probe_until = now + timeout_s
        return 0.0

    def failure(self, host: Hashable, url: str = "") -> FailedAttempt:
        """Return why the breaker for *url* at *host* is open."""
        return next((circuit.failure for circuit in self._open(host, url)), _NO_FAILURE)

    def succeeded(self, host: Hashable, url: str = "") -> None:
        """Record that *url* at *host* responded."""
        self._circuits.pop((host, ""), None)
        self._circuits.pop((host, url), None)

    def close(self, has_recovered: Callable[[Any], bool]) -> None:
        """Close the breakers of each host that *has_recovered*, and those of its URLs."""
        self._circuits = {key: circuit for key, circuit in self._circuits.items() if not has_recovered(key[0])}

    def failed_behind(self, host: Hashable, url: str, now: float, failure: FailedAttempt) -> None:
        """Record that *host* accepted a connection, but *url* did not respond or returned a server error."""
        self._circuits.pop((host, ""), None)
        self.failed(host, now, failure, url=url)

    def failed(self, host: Hashable, now: float, failure: FailedAttempt, *, url: str = "") -> None:
        """Record a failure to connect to *host*, or a failure of *url* if given."""
        circuit = self._circuits.get((host, url))
        if circuit is None:
            self._forget_old(now)
            circuit = self._circuits[host, url] = _CircuitBreaker()
        circuit.failures += 1
        circuit.failure = failure
        # Requests that were sent before the breaker opened must not keep it open for longer.
        if circuit.failures < FAILURES_MAX or now < circuit.until:
            return
        circuit.until = now + circuit.open_s
        circuit.probe_until = float("-inf")
        circuit.open_s = min(circuit.open_s * 2, OPEN_MAX_S)

    def _open(self, host: Hashable, url: str) -> list[_CircuitBreaker]:
        """Return the breakers of *host* and *url* that are open or half-open."""
        found = [self._circuits.get((host, name)) for name in dict.fromkeys(("", url))]
        return [circuit for circuit in found if circuit is not None and circuit.failures >= FAILURES_MAX]

    def _forget_old(self, now: float) -> None:
        if len(self._circuits) < HOSTS_MAX:
            return
        for name in [name for name, circuit in self._circuits.items() if circuit.until < now]:
            del self._circuits[name]
