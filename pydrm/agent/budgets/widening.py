"""
Decides when rate limits of single scopes are in fact a limit of the whole host, such as one per IP address. Sans I/O.

A scope is the group that a resource names, or one webhook. A response doesn't say whom its limit applies to, so each
node infers that from the scopes that were rate limited since another one last succeeded at the same host.

    Rule 1.  The cooldown widens to the host once `NEW_SCOPES` scopes are rate limited for the first time. Scopes that
             were rate limited before are weaker evidence, so it takes `SCOPES` of them.
    Rule 2.  The inference may be wrong, so the host's cooldown starts at `FIRST_S`. It grows if the next scope is rate
             limited too, and never exceeds the delay that the third party requested.
    Rule 3.  A success doesn't count if the same scope is rate limited afterwards. Some servers accept a connection and
             then close it with "too many requests".
"""

from __future__ import annotations

import attrs

NEW_SCOPES = 3
SCOPES = 10
FIRST_S = 5.0
GROWTH = 5

_SUCCESSES_MAX = 100
_HOSTS_MAX = 10_000


@attrs.define
class _Streak:
    """
    The rate-limit responses of one host since the last success.

    Attributes:
        refused, new: Up to `SCOPES` scopes that were rate limited, and those that were for the first time.
        succeeded: The scopes that have succeeded since the last rate-limit response.
        cooldown_s, until: The duration and the end of the host's latest cooldown.
    """

    refused: set[str] = attrs.field(factory=set)
    new: set[str] = attrs.field(factory=set)
    succeeded: set[str] = attrs.field(factory=set)
    cooldown_s: float = 0.0
    until: float = float("-inf")


class Widening:
    def __init__(self) -> None:
        self._streaks: dict[str, _Streak] = {}

    def succeeded(self, host: str, scope: str) -> None:
        """Record that *host* accepted a connection or a request of *scope*."""
        streak = self._streaks.get(host)
        if streak is not None:
            streak.succeeded.add(scope)
            if len(streak.succeeded) > _SUCCESSES_MAX:
                del self._streaks[host]

    def refused(self, host: str, scope: str, requested_s: float, *, again: bool, now: float) -> float:
        """
        Record a rate-limit response, and return the cooldown to start for the whole host, or 0.

        Args:
            again: Whether the resource's previous attempt was rate limited too.
        """
        streak = self._streaks.pop(host, None)
        if streak is None or streak.succeeded - {scope}:
            streak = _Streak()
        if len(self._streaks) >= _HOSTS_MAX:
            del self._streaks[next(iter(self._streaks))]
        self._streaks[host] = streak
        streak.succeeded.clear()
        if len(streak.refused) < SCOPES:
            streak.refused.add(scope)
            if not again:
                streak.new.add(scope)
        widens = len(streak.refused) >= SCOPES or (not again and len(streak.new) >= NEW_SCOPES)
        # A response during the cooldown belongs to a request that was already in flight.
        if not widens or now < streak.until:
            return 0.0
        persists = now < streak.until + max(streak.cooldown_s, 2 * FIRST_S)
        streak.cooldown_s = min(max(streak.cooldown_s * GROWTH if persists else 0.0, FIRST_S), requested_s)
        streak.until = now + streak.cooldown_s
        return streak.cooldown_s
