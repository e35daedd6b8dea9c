"""
`PendingConnections`: connections whose node is not known yet. Limits their number and duration, and how often one host
connects.

    Rule 1.  Each connection has one deadline for both handshakes. Sending something does not extend it.
    Rule 2.  Their number is limited. A new connection is admitted all the same, and the host that has the most of them
             loses its oldest. If new ones were refused, a few idle connections could keep all other nodes out.
    Rule 3.  A host that connects too often is turned away at once, which costs a part of what TLS would cost. Each host
             has a token bucket of its own, so the others are not affected.
    Rule 4.  Connections that this node has dialled are under rule 1 only.
"""

from __future__ import annotations

import asyncio
from collections import Counter

from pydrm.engine.links.link import Link

_STRANGERS_MAX = 64
_HANDSHAKE_TIMEOUT_S = 2.0
_KNOCKS_AT_ONCE = 64
_KNOCKS_PER_S = 32.0
_HOSTS_MAX = 1024


class PendingConnections:
    def __init__(self) -> None:
        self._deadlines: dict[Link, asyncio.TimerHandle] = {}
        self._full_at: dict[str, float] = {}  # when each host's bucket will be full again

    def __len__(self) -> int:
        return len(self._deadlines)

    def __contains__(self, link: Link) -> bool:
        return link in self._deadlines

    def links(self) -> list[Link]:
        return list(self._deadlines)

    def admit(self, link: Link, now: float) -> bool:
        """Whether *link* may go on. If so, it is aborted at its deadline, unless it `leave`s before."""
        if not link.dialled:
            if not self._may_knock(link.host, now):
                return False
            self._make_room(link.host)
        self._deadlines[link] = asyncio.get_running_loop().call_later(_HANDSHAKE_TIMEOUT_S, link.abort)
        return True

    def leave(self, link: Link) -> None:
        """Remove *link*: its Hello was accepted, or it is closed. Idempotent."""
        deadline = self._deadlines.pop(link, None)
        if deadline is not None:
            deadline.cancel()

    def _make_room(self, host: str) -> None:
        guests = [link for link in self._deadlines if not link.dialled]
        if len(guests) < _STRANGERS_MAX:
            return
        counts = Counter([host, *(link.host for link in guests)])
        crowd = counts.most_common(1)[0][0]
        oldest = next((link for link in guests if link.host == crowd), guests[0])
        self.leave(oldest)
        oldest.abort()

    def _may_knock(self, host: str, now: float) -> bool:
        full_at = max(self._full_at.pop(host, now), now)
        may = full_at - now <= (_KNOCKS_AT_ONCE - 1) / _KNOCKS_PER_S
        self._full_at[host] = full_at + 1 / _KNOCKS_PER_S if may else full_at
        if len(self._full_at) > _HOSTS_MAX:
            self._forget(now)
        return may

    def _forget(self, now: float) -> None:
        self._full_at = {host: full_at for host, full_at in self._full_at.items() if full_at > now}
        # An attacker with that many addresses cannot be limited here. Keep the hosts that connected last.
        for host in list(self._full_at)[: -_HOSTS_MAX // 2]:
            del self._full_at[host]
