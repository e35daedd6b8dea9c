"""
`Holdbacks`: third parties that asked this node to leave them alone for a time.

This node does so at once, and the others as soon as they have applied the command. The command is repeated for as long
as any of the time is left.

A third party that names no time is left alone for `UNTOLD_FIRST_S`, and for twice as long as the last time if it
refuses again soon after. Each node goes by the last holdback, whichever node began it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import msgspec
from msgspec.structs import replace

from pydrm.agent.cluster import Proposer, Retrier
from pydrm.agent.reports.backoff import Backoff
from pydrm.agent.reports.truncation import shown
from pydrm.core.commands.budgets import HoldBack
from pydrm.core.decide.budgets import HOLDBACK_MS_MAX
from pydrm.core.state.answers import Refused
from pydrm.errors import DrmError
from pydrm.system.clock import Clock, Random
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.holdbacks")


UNTOLD_FIRST_S = 2.0
UNTOLD_LONGEST_S = 60.0

# Up to this part more is added at random.
_SPREAD = 0.25

# With more groups than this, those are forgotten that were left alone for long enough to begin anew.
_FORGET_AT = 1000


def default_backoff_s(refusals: int, random: Random) -> float:
    """Return for how long to leave a third party alone that names no time, after *refusals* earlier ones in a row."""
    return min(UNTOLD_FIRST_S * 2.0 ** min(refusals, 32), UNTOLD_LONGEST_S) * (1 + _SPREAD * random.random())


class _Holdback(msgspec.Struct, frozen=True):
    until: float
    reason: str


class _Last(msgspec.Struct, frozen=True):
    """
    The last holdback of a group, of any node.

    Attributes:
        refusals: Which one of those in a row it was, counted by its length.
        until: When it ends.
        number: The highest number of a holdback of this group that was noted from the cluster's state; 0: none.
    """

    refusals: int
    until: float
    number: int = 0


class Holdbacks:
    """
    Args:
        incarnation: Returns this node's incarnation.
    """

    def __init__(
        self,
        node: str,
        incarnation: Callable[[], int],
        proposer: Proposer,
        *,
        clock: Clock,
        random: Random,
        backoff: Backoff,
    ) -> None:
        self._node = node
        self._incarnation = incarnation
        self._retrier = Retrier(proposer, clock=clock, backoff=backoff)
        self._clock = clock
        self._random = random
        self._last: dict[str, _Last] = {}
        self._forget_at = _FORGET_AT
        self._own: dict[str, _Holdback] = {}
        self._unreported: dict[str, _Holdback] = {}
        self._any = asyncio.Event()

    def begin(self, group: str, seconds: float, reason: str) -> None:
        """Hold *group* back for *seconds* from now, a day at most. A longer holdback that runs already stays."""
        seconds = min(seconds, HOLDBACK_MS_MAX / 1000)
        if not seconds > 0:
            return
        reason = shown(reason)
        until = self._clock.now() + seconds
        if group in self._own and self._own[group].until >= until:
            return
        logger.warning(
            "%s is held back for %.3g s: %s",
            group,
            seconds,
            reason,
            extra=event("third_party.held_back", node=self._node),
        )
        self._own[group] = self._unreported[group] = _Holdback(until, reason)
        self.heard(group, seconds)
        self._any.set()

    def begin_untold(self, group: str, reason: str) -> None:
        """Hold *group* back although its third party names no time. If it is held back already, nothing changes."""
        last, now = self._last.get(group), self._clock.now()
        if self.runs(group) or (last is not None and now < last.until):
            return
        # As much time without a refusal as the last holdback took, and the next one begins anew.
        again = last is not None and now < last.until + max(default_backoff_s(last.refusals, self._random), 10.0)
        refusals = last.refusals + 1 if last is not None and again else 0
        self.begin(group, default_backoff_s(refusals, self._random), reason)

    def heard(self, group: str, seconds: float, number: int = 0) -> None:
        """Note that *group* is held back for *seconds* from now, by any node. *number* is noted once."""
        known = self._last.get(group)
        if known is not None and 0 < number <= known.number:
            return
        refusals = 0
        while UNTOLD_FIRST_S * 2.0 ** (refusals + 1) <= min(seconds, UNTOLD_LONGEST_S):
            refusals += 1
        number = max(number, known.number if known is not None else 0)
        last = _Last(refusals, self._clock.now() + seconds, number)
        if known is not None and known.until >= last.until:
            last = replace(known, number=number)
        if known is None and len(self._last) >= self._forget_at:
            since = self._clock.now() - UNTOLD_LONGEST_S * (1 + _SPREAD)
            self._last = {name: other for name, other in self._last.items() if other.until > since}
            self._forget_at = max(2 * len(self._last), _FORGET_AT)
        self._last[group] = last

    def ended(self, group: str) -> None:
        """Note that the cluster does not hold *group* back. The last holdback may have begun long before `heard`."""
        if group not in self._unreported:
            # The cluster had it, so it was ended there, perhaps before its time.
            self._own.pop(group, None)
        own, last, now = self.runs(group), self._last.get(group), self._clock.now()
        if last is not None and now < last.until and not own:
            self._last[group] = replace(last, until=now)

    def left_s(self, group: str) -> float:
        """Return for how many seconds *group* is still held back, as far as this node knows."""
        own, last = self._own.get(group), self._last.get(group)
        until = max(own.until if own is not None else 0.0, last.until if last is not None else 0.0)
        return max(until - self._clock.now(), 0.0)

    def runs(self, group: str) -> bool:
        """Whether a holdback that began on this node still runs."""
        own = self._own.get(group)
        if own is not None and self._clock.now() >= own.until:
            del self._own[group]
            return False
        return own is not None

    async def run(self) -> None:
        """Propose holdbacks until cancelled, or until the node can propose nothing any more."""
        while True:
            if not self._unreported:
                self._any.clear()
                await self._any.wait()
            group, holdback = next(iter(self._unreported.items()))
            try:
                answer = await self._retrier.propose(partial(self._command, group, holdback))
            except DrmError:
                return
            if self._unreported[group] is holdback:
                del self._unreported[group]
            self.runs(group)  # forgets one that ended before it could be proposed
            if isinstance(answer, Refused):
                # Most often the incarnation is over. The next one proposes it again.
                self._unreported.setdefault(group, holdback)
                await self._retrier.back_off()

    def _command(self, group: str, holdback: _Holdback) -> HoldBack | None:
        """Return the command with the time that is left; None if the time is over."""
        left_ms = round((holdback.until - self._clock.now()) * 1000)
        return HoldBack(self._node, self._incarnation(), group, left_ms, holdback.reason) if left_ms > 0 else None
