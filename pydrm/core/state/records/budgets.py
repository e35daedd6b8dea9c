"""`Budget`: the limits of a group of resources at its third party, and how much of that is used."""

from __future__ import annotations

import msgspec

# As `Budget.connections` it is no limit: connections are only counted, because each node has a limit of its own.
CONNECTIONS_MAX = 1_000_000


class Holdback(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A time in which no node connects or sends requests for a group, because its third party has asked for that.

    Attributes:
        number: Names this holdback, for compare and set; from the same counter as the tokens.
        duration_ms: How long it lasts, in milliseconds from when it was applied.
        reason: For people.
    """

    number: int
    duration_ms: int
    reason: str = ""

    def parts(self) -> tuple[object, ...]:
        return (self.number, self.duration_ms, self.reason)


class Budget(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    What all nodes together may do to the third party of a group of resources. 0 is no limit.

    Attributes:
        sessions: How many sessions were begun in this hour, in the hour before, and so on, for as many hours as count.
        hour: Names this hour, for compare and set; from the same counter as the tokens.
        holdbacks: The holdbacks in force, oldest first; each has a longer duration than the next.
    """

    group: str
    connects_per_s: float = 0.0
    connections: int = 0
    requests_per_s: float = 0.0
    sessions_per_day: int = 0
    sessions: tuple[int, ...] = ()
    hour: int = 0
    holdbacks: tuple[Holdback, ...] = ()

    @property
    def limits(self) -> bool:
        """Whether there is any limit."""
        return bool(self.connects_per_s or self.connections or self.requests_per_s or self.sessions_per_day)

    @property
    def sessions_left(self) -> bool:
        return not self.sessions_per_day or sum(self.sessions) < self.sessions_per_day

    def parts(self) -> tuple[object, ...]:
        return (
            self.group,
            float(self.connects_per_s),
            self.connections,
            float(self.requests_per_s),
            self.sessions_per_day,
            self.sessions,
            self.hour,
            tuple([holdback.parts() for holdback in self.holdbacks]),
        )


def host_of(third_party: str) -> str:
    """Return the host in the name under which a third party is held back, such as "api.example.com:8443"."""
    host = third_party.rpartition(":")[0]
    has_port = bool(host) and (":" not in host or host.startswith("["))
    return host.strip("[]") if has_port else third_party
