"""
`OwnCooldown`: what `Hold.hold_back` starts for a resource without a group. Only that hold's `may_request` waits for it.

Unlike a group's cooldown, it isn't replicated, and delays no opening. Otherwise thousands of resources would each write
to the Raft log, and one whose side request was rejected would delay a deploy, and then stay closed.
"""

from collections.abc import Callable
from math import inf

from pydrm.agent.handles.outcomes.failure import DELAY_MAX_S
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

# A shorter wait isn't shown, because each change of the status is a Raft log entry.
_SHOWN_S = 5.0
# How often to check whether the hold has ended.
_CHECK_S = 1.0


class OwnCooldown:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends_at = -inf
        self._reason = ""

    @property
    def left_s(self) -> float:
        return max(self._ends_at - self._clock.now(), 0.0)

    def extend(self, seconds: float, reason: str, fields: dict[str, object]) -> None:
        """Make it last for at least *seconds* from now. *fields* identify the resource in the log."""
        # Thousands of resources may be rejected at once, so this is no warning.
        if seconds > _SHOWN_S and not self.left_s:
            text = "a cooldown of %g s has started for this resource: %s"
            logger.info(text, seconds, reason or "no reason given", extra=event("third_party.held_back", fields))
        if seconds > self.left_s:
            self._ends_at = self._clock.now() + min(seconds, DELAY_MAX_S)
            self._reason = reason

    async def wait(self, is_valid: Callable[[], bool], show: Callable[[object, str], None]) -> None:
        """Wait until it or the hold has ended. *show* is `HoldStatus.waiting`."""
        try:
            while (left_s := self.left_s) > 0 and is_valid():
                if left_s > _SHOWN_S:
                    show(self, "waiting for its cooldown" + (f": {self._reason}" if self._reason else ""))
                await self._clock.sleep(min(left_s, _CHECK_S))
        finally:
            show(self, "")
