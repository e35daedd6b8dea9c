"""`Budget`: the third-party limits of a resource group, and their current usage."""

import msgspec

# As `Budget.connections`, this means unlimited: connections are only counted, to enforce a per-node limit.
CONNECTIONS_MAX = 1_000_000


class Cooldown(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A cooldown requested by a third party, during which no node connects or sends requests for the group.

    Attributes:
        number: Identifies this cooldown, for compare-and-set; from the same counter as the tokens.
        duration_ms: How long it lasts, in milliseconds from when it was applied.
        reason: A human-readable explanation.
    """

    number: int
    duration_ms: int
    reason: str = ""

    def parts(self) -> tuple[object, ...]:
        return (self.number, self.duration_ms, self.reason)


class Budget(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The cluster-wide limits of a resource group. 0 means no limit.

    Attributes:
        sessions: The number of sessions started in each hour of the window, most recent first.
        hour: Identifies the current hour, for compare-and-set; from the same counter as the tokens.
        cooldowns: The active cooldowns, oldest first; each has a longer duration than the next.
    """

    group: str
    connects_per_s: float = 0.0
    connections: int = 0
    requests_per_s: float = 0.0
    sessions_per_day: int = 0
    sessions: tuple[int, ...] = ()
    hour: int = 0
    cooldowns: tuple[Cooldown, ...] = ()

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
            tuple([cooldown.parts() for cooldown in self.cooldowns]),
        )


def split_cooldown_name(name: str) -> tuple[str, str]:
    """Return the resource and the third party of a cooldown named "ID@HOST". The resource of any other is ""."""
    resource, _, third_party = name.rpartition("@")
    return resource, third_party


def host_of(third_party: str) -> str:
    """Return the host part of a cooldown key such as "api.example.com:8443"."""
    host = third_party.rpartition(":")[0]
    has_port = bool(host) and (":" not in host or host.startswith("["))
    return host.strip("[]") if has_port else third_party
