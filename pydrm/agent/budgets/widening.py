"""
Slows down attempts at a host whose rate limit may apply to every tenant, such as one per IP address. Sans I/O.

A tenant is the group that a resource names, one webhook, or one resource with its own credentials. A response doesn't
say whom its limit applies to, and one customer may appear as many tenants, so this is only a guess.

    Rule 1.  Once `TENANTS` tenants are rate limited at a host, and no other succeeds on this node, a wide cooldown
             starts. It is short and never grows, because the guess may be wrong.
    Rule 2.  It applies only to resources that have a tenant, and have yet to succeed or were last rate limited
             themselves (`GateState.wide`). A resource that works never waits because of another tenant.
    Rule 3.  A success doesn't count if the same tenant is rate limited afterwards. Some servers accept a connection and
             then close it with "too many requests".
"""

import attrs

TENANTS = 3
ESCALATED_COOLDOWN_S = 5.0

_HOSTS_MAX = 10_000


@attrs.define
class _Streak:
    """
    Attributes:
        rejected: The tenants that were rate limited at one host.
        succeeded: The tenant that has succeeded there since the last rate-limit response, or "".
    """

    rejected: set[str] = attrs.field(factory=set)
    succeeded: str = ""


class Widening:
    def __init__(self) -> None:
        self._streaks: dict[str, _Streak] = {}

    def succeeded(self, third_party: str, tenant: str) -> None:
        """Record that *third_party* accepted a connection or a request of *tenant*."""
        if (streak := self._take(third_party, tenant)) is not None:
            streak.succeeded = tenant
            self._streaks[third_party] = streak

    def rejected(self, third_party: str, tenant: str) -> bool:
        """Record a rate-limit response, and return whether to start a wide cooldown."""
        rejected = (self._take(third_party, tenant) or _Streak()).rejected | {tenant}
        if len(rejected) >= TENANTS:
            return True
        if len(self._streaks) >= _HOSTS_MAX:
            del self._streaks[next(iter(self._streaks))]
        self._streaks[third_party] = _Streak(rejected)
        return False

    def _take(self, third_party: str, tenant: str) -> _Streak | None:
        """Remove the streak of *third_party*, and return it unless a tenant other than *tenant* has ended it."""
        streak = self._streaks.pop(third_party, None)
        return streak if streak is not None and streak.succeeded in ("", tenant) else None
