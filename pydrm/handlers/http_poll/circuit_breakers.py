"""
`CircuitBreakers`: pauses the requests of this node to hosts and urls that fail. Sans I/O.

Each host has a circuit breaker (Nygard, "Release It!", 2007), so thousands of pollers do not send requests to a host
that is down. Each node has its own breakers, because a host may be unreachable from one node only.

    what failed                                     whose breaker counts it
    no connection                                   the host's
    connected, but no answer, or a status from 500  the url's: behind one host there may be many services

    closed     Requests are sent. After FAILURES_MAX failures in a row the breaker opens.
    open       No request is sent, for a time that doubles with each failed probe.
    half-open  The time is over. One request is sent as a probe, and its result closes or opens the breaker.
"""

from __future__ import annotations

from collections.abc import Hashable

import attrs

FAILURES_MAX = 5
OPEN_FIRST_S = 1.0
OPEN_LONGEST_S = 60.0
HOSTS_MAX = 10_000


@attrs.define
class _CircuitBreaker:
    """
    Attributes:
        failures: Failures in a row.
        open_s: How long the breaker stays open when it opens next.
        until: When the next probe may be sent.
        probe_until: When a probe without a result counts as lost.
        reason: Why the last request failed.
    """

    failures: int = 0
    open_s: float = OPEN_FIRST_S
    until: float = float("-inf")
    probe_until: float = float("-inf")
    reason: str = ""


class CircuitBreakers:
    """A host is what stands for one in the arguments, such as its origin and the proxy that leads there."""

    def __init__(self) -> None:
        # By host and url, with "" for the host itself: a url without a path may be equal to its host. Only those whose
        # last request failed.
        self._circuits: dict[tuple[Hashable, str], _CircuitBreaker] = {}

    def admit(self, host: Hashable, now: float, timeout_s: float, *, url: str = "") -> float:
        """
        Return for how many seconds no request may be sent to *url* at *host*; 0 if one may be sent now.

        After 0, the caller must report the result by `succeeded`, `failed` or `failed_behind`. A probe whose handler
        ends before counts as lost after *timeout_s*.
        """
        circuits = self._open(host, url)
        wait_s = max((max(circuit.until, circuit.probe_until) - now for circuit in circuits), default=0.0)
        if wait_s > 0:
            return wait_s
        for circuit in circuits:
            circuit.probe_until = now + timeout_s
        return 0.0

    def reason(self, host: Hashable, url: str = "") -> str:
        """Return why *url* at *host* may get no request; "" if it may."""
        return next((circuit.reason for circuit in self._open(host, url)), "")

    def succeeded(self, host: Hashable, url: str = "") -> None:
        """Note that *host* works, and so does *url*: it responded."""
        self._circuits.pop((host, ""), None)
        self._circuits.pop((host, url), None)

    def failed_behind(self, host: Hashable, url: str, now: float, reason: str = "") -> None:
        """Note that *host* accepted a connection, but *url* did not respond, or with a status of 500 or more."""
        self._circuits.pop((host, ""), None)
        self.failed(host, now, reason, url=url)

    def failed(self, host: Hashable, now: float, reason: str = "", *, url: str = "") -> None:
        """Note that *host* could not be connected to, or that *url* of it failed."""
        circuit = self._circuits.get((host, url))
        if circuit is None:
            self._forget_old(now)
            circuit = self._circuits[host, url] = _CircuitBreaker()
        circuit.failures += 1
        circuit.reason = reason
        # Requests that were sent before the breaker opened must not keep it open for longer.
        if circuit.failures < FAILURES_MAX or now < circuit.until:
            return
        circuit.until = now + circuit.open_s
        circuit.probe_until = float("-inf")
        circuit.open_s = min(circuit.open_s * 2, OPEN_LONGEST_S)

    def _open(self, host: Hashable, url: str) -> list[_CircuitBreaker]:
        """Return the breakers of *host* and *url* that are open or half-open."""
        found = [self._circuits.get((host, name)) for name in dict.fromkeys(("", url))]
        return [circuit for circuit in found if circuit is not None and circuit.failures >= FAILURES_MAX]

    def _forget_old(self, now: float) -> None:
        if len(self._circuits) < HOSTS_MAX:
            return
        for name in [name for name, circuit in self._circuits.items() if circuit.until < now]:
            del self._circuits[name]
