"""
`Admission`: makes one poller wait for the node's `CircuitBreakers`, and tells them the outcomes of its requests.

A blocked poll is shown in one of three ways:

    the failures may only concern other customers   as waiting
    it has failed itself, and is no long poll       as another failure, which ends the run
    otherwise                                       as retrying; no failure is counted
"""

from collections.abc import Hashable

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import POLL, FailedAttempt
from pydrm.errors import Temporary
from pydrm.handlers.http_poll.circuit_breakers import Blocked, CircuitBreakers, DuePoll
from pydrm.handlers.http_poll.failures import FAILED_WAIT_S, Failures
from pydrm.handlers.http_poll.long_polls import LongPollGuess
from pydrm.handlers.http_poll.plan import PollPlan
from pydrm.handlers.http_poll.progress import Progress
from pydrm.handlers.http_poll.status import PollStatus
from pydrm.system.clock import Clock

OTHERS_FAILED_DETAIL = "waiting, because other polls of this URL have failed"


@attrs.define(eq=False, repr=False)
class Admission:
    _plan: PollPlan
    _context: HoldContext
    _clock: Clock
    _circuits: CircuitBreakers
    _host: Hashable
    _progress: Progress
    _guess: LongPollGuess
    _status: PollStatus
    _failures: Failures
    # The current poll, as the circuit breakers know it.
    _poll: DuePoll = attrs.field(init=False)

    async def wait(self) -> None:
        """
        Wait until the circuit breakers allow a new poll, or the application requests it. Raises Temporary.

        Call `poll_ended` afterwards in any case, because the poll may have become a probe.
        """
        failures = self._progress.position.failures
        self._poll = DuePoll(self._host, self._plan.url, self._plan.timeout_s, failures, self._guess.is_long_poll)
        while blocked := self._circuits.admit(self._poll, self._clock.now()):
            if self._context.attempts.is_requested:
                break
            self._show_blocked(blocked)
            await self._clock.sleep(min(blocked.wait_s, FAILED_WAIT_S))
        self._context.status.waiting(OTHERS_FAILED_DETAIL, "")

    def url_responded(self) -> None:
        self._circuits.succeeded(self._poll)

    def host_failed(self, attempt: FailedAttempt) -> None:
        self._circuits.host_failed(self._poll, self._clock.now(), attempt)

    def url_failed(self, attempt: FailedAttempt, detail: str, begun_at: float) -> None:
        """Count *attempt* against the URL. Other polls of it show *detail*, which must not quote the response."""
        now = self._clock.now()
        self._circuits.url_failed(self._poll, now, attrs.evolve(attempt, detail=detail))
        if self._progress.position.failures:
            self._guess.failed_again(now - begun_at)

    def poll_ended(self) -> None:
        self._circuits.ended(self._poll)

    def _show_blocked(self, blocked: Blocked) -> None:
        """Report that a circuit breaker is open. Raises Temporary if that counts as another failure of this poll."""
        if blocked.failure is None:
            self._context.status.waiting(OTHERS_FAILED_DETAIL, OTHERS_FAILED_DETAIL)
            return
        self._context.status.waiting(OTHERS_FAILED_DETAIL, "")
        detail = f"{blocked.failure.detail}; circuit breaker open after repeated failures"
        failure = attrs.evolve(blocked.failure, detail=detail, retry_after_s=None)
        # Another poll's success ends a backoff or a quarantine. Among quiet long polls, that may take a minute.
        if self._poll.failures and not self._poll.is_long_poll:
            if failure.is_server_error:
                raise self._failures.poll_failed(failure)
            raise failure.attach(Temporary(detail))
        # No failure is counted, but the resource may still be moved if this persists.
        self._context.status.stays = POLL.stays(failure)
        self._status.show_retrying(failure)
