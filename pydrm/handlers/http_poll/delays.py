"""
`ServerDelays`: how long the usable responses of a poll have asked it to wait.

Unlike the delay of a failure, such a delay starts no cooldown for other polls.
"""

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.handlers.http.rejection import failed_response
from pydrm.handlers.http.response import HttpResponse
from pydrm.handlers.http_poll.plan import PollPlan
from pydrm.handlers.http_poll.schedule import requested_delay_s
from pydrm.system.clock import Clock


@attrs.define(eq=False, repr=False)
class ServerDelays:
    _plan: PollPlan
    _context: HoldContext
    _clock: Clock
    # When the delays of the current poll end, on the node's clock, or 0.
    _until: float = 0.0
    # The delay that the last response has asked for with an accepted status, or 0.
    _error_delay_s: float = 0.0

    @property
    def applies_to_pages(self) -> bool:
        """Whether the remaining pages must wait too, and not only the next poll."""
        return bool(self._error_delay_s)

    def poll_began(self) -> None:
        self._until = 0.0

    def note(self, fetched: HttpResponse) -> None:
        """Note the delay that *fetched* asks for, if any."""
        plan = self._plan
        if fetched.status in plan.accept_statuses:
            attempt = failed_response("", fetched, self._clock, max_s=plan.wait_max_s)
            # As in `Attempts.failed`: a server that repeats an ambiguous delay has probably meant the longer one.
            self._error_delay_s = max(attempt.retry_after_s or 0.0, min(2 * self._error_delay_s, attempt.doubtful_s))
        else:
            self._error_delay_s = 0.0
        requested_s = requested_delay_s(fetched.status, fetched.headers, wall=self._clock.wall())
        if delay_s := max(self._error_delay_s, min(requested_s, plan.success_wait_max_s)):
            self._until = max(self._until, self._clock.now() + delay_s)

    def enforce(self) -> float:
        """Return the seconds that are left of the delays, and keep `refresh` and `reconnect` from shortening them."""
        left_s = max(self._until - self._clock.now(), 0.0) if self._until else 0.0
        if left_s:
            self._context.attempts.postpone(left_s)
        return left_s
