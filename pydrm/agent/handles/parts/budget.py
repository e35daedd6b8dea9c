"""`HoldBudget`: whether one hold may send a request now, by the budget and the cooldowns of its group."""

from pydrm.agent.handles.parts.lease import HoldLease, log_fields
from pydrm.agent.handles.parts.own_cooldown import OwnCooldown
from pydrm.agent.handles.parts.redactor import Redactor
from pydrm.agent.handles.parts.services import GroupBudget
from pydrm.agent.handles.parts.status import HoldStatus


class HoldBudget:
    """
    A kind only asks. It reports the third party's responses to `Attempts`, which starts the cooldowns.

    Attributes:
        group: Not for kinds. None if the resource has no group, and so only has a cooldown of its own.
    """

    __slots__ = ("_lease", "_own_cooldown", "_redactor", "_status", "group")

    def __init__(self, group: GroupBudget | None, lease: HoldLease, status: HoldStatus, redactor: Redactor) -> None:
        self.group = group
        self._lease = lease
        self._status = status
        self._redactor = redactor
        self._own_cooldown: OwnCooldown | None = None

    async def may_request(self) -> None:
        """Wait until one more request is allowed. Call it before each. Raises Fenced if the hold has ended."""
        if self.group is not None and self.group.limits:
            await self.group.may_request()
        if self._own_cooldown is not None:
            await self._own_cooldown.wait(lambda: self._lease.valid, self._status.waiting)
        if not self._lease.valid:
            raise self._lease.fenced()

    @property
    def is_limited(self) -> bool:
        """Whether `may_request` may block, because a budget or a cooldown applies to the resource."""
        return self.own_cooldown_s > 0 if self.group is None else self.group.limits

    @property
    def in_cooldown(self) -> bool:
        """Whether a cooldown applies to the resource. Check this if time has passed since `may_request`."""
        return self.own_cooldown_s > 0 if self.group is None else self.group.in_cooldown

    # --- not for kinds -----------------------------------------------------------------------------------------------

    @property
    def own_cooldown_s(self) -> float:
        """How much is left of the cooldown of a resource without a group."""
        return 0.0 if self._own_cooldown is None else self._own_cooldown.left_s

    def hold_back(self, seconds: float, reason: str = "") -> None:
        """Start a cooldown of *seconds*; see `Hold.hold_back`."""
        if self.group is not None:
            self.group.start_cooldown(seconds, self._redactor.without_registered(reason))
        elif seconds:
            self._own_cooldown = self._own_cooldown or OwnCooldown(self._lease.clock)
            self._own_cooldown.extend(seconds, self._redactor.without_registered(reason), log_fields(self._lease))

    def back_off(self, reason: str, *, spares_others: bool = False) -> float | None:
        """
        Start a cooldown for a third party that didn't specify a delay, and return the seconds until the next attempt.

        Return None if cooldowns don't apply to the resource. With *spares_others*, only this resource backs off if
        another one is open at the same third party, because one host may run many services.
        """
        if self.group is None:
            return None
        return self.group.start_cooldown(None, reason, spares_others=spares_others)
