"""
Limits the number and duration of unauthenticated connections, and the connection rate per host.

    Rule 1.  Each connection has one deadline for both handshakes. Sending something does not extend it.
    Rule 2.  The number of connections is limited. At the limit a new one is still accepted, and the host with the most
             connections loses its oldest. Rejecting new ones would let a few idle connections lock out all other nodes.
    Rule 3.  A host that connects too often is disconnected immediately, which is much cheaper than a TLS handshake.
             Each host has its own token bucket, so other hosts are not affected.
    Rule 4.  Only rule 1 applies to outgoing connections.
"""

import asyncio
from collections import Counter

from pydrm.engine.links.link import Link

_PENDING_MAX = 64
_HANDSHAKE_TIMEOUT_S = 2.0
_CONNECT_BURST = 64
_CONNECTS_PER_S = 32.0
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
        """Return whether *link* is admitted. If so, it is aborted at its deadline unless `leave` is called first."""
        if not link.dialled:
            if not self._within_rate(link.host, now):
                return False
            self._evict(link.host)
        self._deadlines[link] = asyncio.get_running_loop().call_later(_HANDSHAKE_TIMEOUT_S, link.abort)
        return True

    def leave(self, link: Link) -> None:
        """Stop tracking *link* once it is accepted or closed. Idempotent."""
        deadline = self._deadlines.pop(link, None)
        if deadline is not None:
            deadline.cancel()

    def _evict(self, host: str) -> None:
        incoming = [link for link in self._deadlines if not link.dialled]
        if len(incoming) < _PENDING_MAX:
            return
        counts = Counter([host, *(link.host for link in incoming)])
        busiest = counts.most_common(1)[0][0]
        oldest = next((link for link in incoming if link.host == busiest), incoming[0])
        self.leave(oldest)
        oldest.abort()

    def _within_rate(self, host: str, now: float) -> bool:
        full_at = max(self._full_at.pop(host, now), now)
        may = full_at - now <= (_CONNECT_BURST - 1) / _CONNECTS_PER_S
        self._full_at[host] = full_at + 1 / _CONNECTS_PER_S if may else full_at
        if len(self._full_at) > _HOSTS_MAX:
            self._forget(now)
        return may

    def _forget(self, now: float) -> None:
        self._full_at = {host: full_at for host, full_at in self._full_at.items() if full_at > now}
        # An attacker with that many addresses cannot be limited here. Keep the hosts that connected last.
        for host in list(self._full_at)[: -_HOSTS_MAX // 2]:
            del self._full_at[host]
