"""
`Spacing`: keeps the connects or requests of a group with a rate apart, whichever nodes make them.

Shares keep the average within a rate, but two nodes may use theirs at the same instant, and a limit without bursts then
rejects one of them. So one of the group's holders, its *timekeeper*, tells each node how much longer to wait.

    Rule 1.  A node asks only after its share has admitted a request, and for one request at a time. So the rate holds
             even if there are two timekeepers, or none, although a delayed request may leave together with the next.
    Rule 2.  The response is a duration, so the nodes' clocks needn't agree. Nothing is stored or replicated.
    Rule 3.  A timekeeper that is unreachable, slow or of an earlier release is skipped for a while. The next holder
             takes its place.
    Rule 4.  Asking takes time, and most limits allow bursts. So a node only asks for `SPACED_S` after it has learned of
             a rate limit in the group. If that ends too early, the next rejection starts it again.
    Rule 5.  If a wait is cancelled, the node's next request inherits its time. Otherwise a caller with a timeout would
             reserve ever later times, and never reach one.
    Rule 6.  A node that is rejected tells the other holders. A 503 or a resource's own cooldown doesn't reach
             them, so the node that wins each collision would never ask.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from math import inf
from typing import Annotated, Literal, Protocol

import msgspec

from pydrm.agent.local_node import LocalNode
from pydrm.core.codec import UNREADABLE
from pydrm.errors import DrmError

SPACED_S = 3600.0

# Earlier releases take this for an unreadable query of `relay.activity`, and send an empty response without a warning.
_PREFIX = b"\xc1\xc1"

# A lower rate is rather a quota, which allows bursts. At a higher one, the network's jitter exceeds the gaps.
_MIN_PER_S = 0.1
_MAX_PER_S = 20.0
_GAP_MAX_S = 1 / _MIN_PER_S

_TIMEOUT_MAX_S = 0.5
_SKIPPED_S = 2.0
_TOLD_S = 10.0

Rate = Literal["connects", "requests"]
Receiver = Callable[[str, bytes, Callable[[bytes], None]], None]


class SendRequest(Protocol):
    def __call__(self, node: str, payload: bytes, *, timeout: float) -> Awaitable[bytes]: ...


class _Query(msgspec.Struct, frozen=True, array_like=True):
    group: str
    rate: Rate
    gap_s: Annotated[float, msgspec.Meta(ge=0, le=_GAP_MAX_S)]  # 0 only reports a rate limit (rule 6)


class _Group(msgspec.Struct):
    """
    Attributes:
        spaced_until: When this node stops asking (rule 4).
        must_tell, told_at: Whether this node has a rejection to report, and when it last did (rule 6).
        awaited: The time that this node was assigned, and hasn't used yet (rule 5).
        reserved: The latest time that this node has assigned as the timekeeper.
    """

    spaced_until: float = -inf
    must_tell: bool = False
    told_at: float = -inf
    awaited: dict[Rate, float] = msgspec.field(default_factory=dict)
    reserved: dict[Rate, float] = msgspec.field(default_factory=dict)


_encode = msgspec.msgpack.Encoder().encode
_query_of = msgspec.msgpack.Decoder(_Query).decode
_wait_of = msgspec.msgpack.Decoder(float).decode


class Spacing:
    """Both sides of a query. Use it only on the application's event loop. Without *send*, it asks no other node."""

    def __init__(self, node: LocalNode, send: SendRequest | None = None) -> None:
        self._node = node
        self._clock = node.clock
        self._send = send
        self._groups: defaultdict[str, _Group] = defaultdict(_Group)
        self._skipped_until: dict[str, float] = {}

    async def wait(self, group: str, rate: Rate, per_s: float) -> None:
        """Wait until 1 / *per_s* seconds after the previous connect or request of *group*, if it is being spaced."""
        known = self._groups.get(group)
        if known is None or self._clock.now() >= known.spaced_until or not _MIN_PER_S <= per_s <= _MAX_PER_S:
            return
        if known.must_tell and self._clock.now() >= known.told_at + _TOLD_S:
            known.must_tell, known.told_at = False, self._clock.now()
            others = sorted(set(self._node.cluster.state.index.groups.get(group, ())) - {self._node.name})
            await asyncio.gather(*(self._ask(holder, _Query(group, rate, 0.0), 0) for holder in others))
        gap_s = 1 / per_s
        if known.awaited.get(rate, -inf) + gap_s < self._clock.now():
            known.awaited[rate] = self._clock.now() + _TIMEOUT_MAX_S  # in case the query is cancelled
            wait_s = await self._ask_timekeeper(_Query(group, rate, gap_s))
            known.awaited[rate] = self._clock.now() + wait_s
        if (wait_s := known.awaited[rate] - self._clock.now()) > 0:
            await self._clock.sleep(wait_s)
        known.awaited.pop(rate, None)

    def rate_limited(self, group: str, *, here: bool = False) -> None:
        """Start or continue to space *group*, if it has a budget (rule 4). *here*: this node was rejected."""
        if group in self._node.cluster.state.budgets:
            self._groups[group].spaced_until = self._clock.now() + SPACED_S
            self._groups[group].must_tell |= here

    def forget(self, group: str) -> None:
        """Drop the state of *group*, whose budget was removed."""
        self._groups.pop(group, None)

    def serving(self, others: Receiver) -> Receiver:
        """Return a receiver of RPC requests that responds to queries, and passes all other requests to *others*."""

        def receive(origin: str, payload: bytes, respond: Callable[[bytes], None]) -> None:
            if not payload.startswith(_PREFIX):
                others(origin, payload, respond)
                return
            try:
                respond(_encode(self._reserve(_query_of(payload.removeprefix(_PREFIX)))))
            except UNREADABLE:
                respond(b"")

        return receive

    async def _ask_timekeeper(self, query: _Query) -> float:
        holders = list(self._node.cluster.state.index.groups.get(query.group, ()))
        # The hash spreads the groups over the nodes.
        for holder in sorted(holders, key=lambda name: blake2b(f"{name} {query.group}".encode()).digest()):
            wait_s = self._reserve(query) if holder == self._node.name else await self._ask(holder, query, len(holders))
            if wait_s is not None:
                return wait_s
        return 0.0

    async def _ask(self, holder: str, query: _Query, holders: int) -> float | None:
        """Return the wait that *holder* assigns, or None if it must be skipped (rule 3)."""
        if self._send is None or self._clock.now() < self._skipped_until.get(holder, -inf):
            return None
        # A response that takes longer than this would cost the node a part of its share.
        timeout_s = min(holders * query.gap_s or inf, _TIMEOUT_MAX_S)
        try:
            async with asyncio.timeout(timeout_s):
                return _wait_of(await self._send(holder, _PREFIX + _encode(query), timeout=timeout_s))
        except (TimeoutError, DrmError, *UNREADABLE):
            now = self._clock.now()
            self._skipped_until = {name: until for name, until in self._skipped_until.items() if until > now}
            self._skipped_until[holder] = now + _SKIPPED_S
            return None

    def _reserve(self, query: _Query) -> float:
        """Reserve the next free time, and return the seconds until then."""
        state, now = self._node.cluster.state, self._clock.now()
        if query.group not in state.budgets:
            return 0.0  # nothing would call `forget`
        if not query.gap_s:
            self.rate_limited(query.group)
            return 0.0
        reserved = self._groups[query.group].reserved
        # Each node waits for one time at most. Any others were abandoned, or reserved at a lower rate.
        wait_s = min(max(reserved.get(query.rate, -inf) + query.gap_s - now, 0.0), len(state.nodes) * query.gap_s)
        reserved[query.rate] = now + wait_s
        return wait_s
