"""
Logs the receivers that keep failing.

Some customers' receivers are always down, so that isn't an outage as in `OutageLog`, and nothing is logged
periodically. Each receiver has its own host, so the limit on warnings applies to the whole node.
"""

from __future__ import annotations

import logging
import math

from pydrm.agent.handles.failure import FailedAttempt
from pydrm.agent.handles.hold import Hold, log_fields
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

WARNINGS_MAX, WINDOW_S = 10, 600.0

# A receiver that has worked gets time to restart. Any other may be misconfigured, and is logged at its first retry.
_RESTART_S, _UNTESTED_S = 60.0, 3.0


class LimitedWarnings:
    """Logs each event at most `WARNINGS_MAX` times in `WINDOW_S`, for all the webhooks of a node."""

    def __init__(self) -> None:
        # By event: when its window ends, and the number of warnings in it.
        self._windows: dict[str, tuple[float, int]] = {}

    def warn(self, name: str, hold: Hold, text: str, now: float) -> bool:
        """Log *text* as a warning, or at DEBUG beyond the limit. Return whether it was a warning."""
        ends_at, count = self._windows.get(name, (now, 0))
        ends_at, count = self._windows[name] = (ends_at, count + 1) if now < ends_at else (now + WINDOW_S, 1)
        if count == WARNINGS_MAX:
            text += f". No others are logged for {ends_at - now:.0f} s; see `pydrm resources --kind webhook`"
        warns = count <= WARNINGS_MAX
        logger.log(logging.WARNING if warns else logging.DEBUG, "%s", text, extra=event(name, log_fields(hold)))
        return warns


class ReceiverLog:
    """
    Warns once for each HTTP status with which one receiver keeps failing.

    Args:
        moved_after_s: How long it had been failing, if the previous holder gave it up; otherwise 0.
    """

    def __init__(self, hold: Hold, warnings: LimitedWarnings, moved_after_s: float) -> None:
        self._hold = hold
        self._warnings = warnings
        self._moved_after_s = moved_after_s
        self._first_failed_at = math.inf
        self._logged: tuple[int | None, ...] = ()
        self._is_paused = False

    def failed(self, failure: FailedAttempt, now: float, failing_s: float, *, has_worked: bool) -> None:
        if failure.scope is None or failure.status in self._logged:
            return
        # Without retries no delivery waits, so *failing_s* doesn't grow.
        self._first_failed_at = min(self._first_failed_at, now)
        failing_s = max(failing_s, now - self._first_failed_at)
        least_s = _RESTART_S if has_worked else _UNTESTED_S
        if failing_s < least_s:
            return
        was_logged_elsewhere = self._moved_after_s >= least_s and not self._logged
        text = f"deliveries have been failing for {failing_s:.0f} s: {_cause(failure)}"
        if was_logged_elsewhere or self._warnings.warn("webhook.failing", self._hold, text, now):
            self._logged += (failure.status,)

    def paused(self, failure: FailedAttempt, now: float) -> None:
        if not self._is_paused:  # concurrent requests each get a 410
            self._is_paused = True
            text = f"pausing this webhook until you resume it: {_cause(failure)}"
            self._warnings.warn("webhook.paused", self._hold, text, now)

    def recovered(self) -> None:
        if self._logged:
            logger.info("deliveries succeed again", extra=event("webhook.recovered", log_fields(self._hold)))
        self._first_failed_at, self._moved_after_s, self._logged = math.inf, 0.0, ()


def _cause(failure: FailedAttempt) -> str:
    """Quote no response: a redirect, for one, repeats the URL's path, which is often a credential."""
    return failure.detail if failure.detail.startswith("not sent") else failure.summary
