"""
`PollStatus`: reports whether a poll is open.

A poll keeps no connection, so it counts as open from its first usable response, or from the start of its run if the
previous holder's last poll succeeded. Only a change is reported, not every poll.
"""

import enum

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.handlers.http_poll.position import PollPosition

# If the next poll is more than this many intervals away, the resource's detail explains why.
RARE_POLL_INTERVALS = 3
RARE_POLL_DETAIL = "polling less often than the interval, as the server asks (see max_fresh and max_wait)"


class _Shown(enum.Enum):
    NOT_OPEN = enum.auto()
    OPEN = enum.auto()
    OPEN_BUT_RARE = enum.auto()


@attrs.define(eq=False, repr=False)
class PollStatus:
    _context: HoldContext
    _interval_s: float
    _shown: _Shown = _Shown.NOT_OPEN

    @property
    def is_open(self) -> bool:
        return self._shown is not _Shown.NOT_OPEN

    def show_open(self, position: PollPosition) -> None:
        """Report the resource as open at *position*, unless that was reported already."""
        is_rare = position.wait_s > RARE_POLL_INTERVALS * self._interval_s
        shown = _Shown.OPEN_BUT_RARE if is_rare else _Shown.OPEN
        if shown is not self._shown:
            self._shown = shown
            self._context.status.ready(RARE_POLL_DETAIL if is_rare else "")

    def show_retrying(self, failure: FailedAttempt) -> None:
        """Report that the resource isn't open because of *failure*, although its run continues."""
        self._shown = _Shown.NOT_OPEN
        self._context.attempts.failed(failure)
        self._context.status.retrying(failure.detail)
