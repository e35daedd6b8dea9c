"""
`RetrySchedule`: what follows when a run of a handler has ended.

It carries out the `Decision`: it reports the failure, chooses the delay before the next run, and gives the resource up
after too many failures in a row, or after failing for too long. It never starts or stops a handler.
"""

from __future__ import annotations

import asyncio

import attrs

from pydrm.agent.budgets.limiter import Gate
from pydrm.agent.handles.bugs import is_lost_connection
from pydrm.agent.handles.failure import Decision, FailedAttempt, Step, decide
from pydrm.agent.handles.handle_status import HandleStatus
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.run import HandlerFailed
from pydrm.agent.handles.running_call import Releasing
from pydrm.agent.handles.watched_run import ClosedEarly
from pydrm.agent.handles.work_record import SESSION_SCOPES
from pydrm.agent.reconcile import HandleStage
from pydrm.agent.reports.truncation import Errors, shown
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.failures import Scope
from pydrm.errors import Fenced, Temporary
from pydrm.system.backoff import Backoff
from pydrm.system.clock import Clock

# The reconnect delay after the application dropped `give_up_after` consecutive connections soon after they opened.
REST_S = 60.0

# How long to wait, after this node gave a resource up, for the cluster to choose another node.
DECISION_S = 1.0

# A resource that has been failing for this long is given up regardless of the number of attempts, since each attempt
# may take a full timeout. With the longest default timeout, 30 s, it is open elsewhere within a minute. The limit
# scales up if `give_up_after` is above its default.
FAILING_S = 20.0
_FAILING_TIMES = 10

# If there is no other node to try, the resource is given up again after twice as long, up to this interval.
FAILING_AGAIN_S = 600.0

RETURNED = "the handler returned by itself"

_DEFAULT_CAUSES = {
    Step.WAIT: "the handler requested a retry",
    Step.REOPEN: "requested by the application",
    Step.MOVE: "the handler requested another node",
    Step.STOP: "the handler failed permanently",
}


class RetrySchedule:
    """The failures of one handle. Methods take its status, because keeping that would create a reference cycle."""

    __slots__ = (
        "_clock",
        "_failing_since",
        "_failures",
        "_gate",
        "_give_up_after",
        "_short_lived",
        "_timer",
        "backoff",
    )

    def __init__(self, backoff: Backoff, give_up_after: int, clock: Clock, gate: Gate | None) -> None:
        self.backoff = backoff
        self._give_up_after = give_up_after
        self._clock = clock
        self._gate = gate
        self._failures = 0
        self._failing_since: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        # The number of consecutive connections that the application dropped soon after they opened.
        self._short_lived = 0

    def after_error(
        self, status: HandleStatus, hold: Hold, error: BaseException
    ) -> tuple[float | None, asyncio.Future[None] | None]:
        """Report *error*. Return the seconds until the next run, or None for never, and a future that ends the wait."""
        status.stalled("")
        if isinstance(error, ClosedEarly):
            return self._closed_early(status), None
        if isinstance(error, (Fenced, Releasing)):
            return self.backoff.next_s(), None
        failure = HandlerFailed.of(hold, error)
        attempt, error, decision = failure.attempt, failure.error, decide(failure.attempt)
        cause = attempt.cause or _DEFAULT_CAUSES[decision.step]
        logged = failure.exc_info(hold) if attempt.error is error else None
        hold._state.last_failure = attrs.evolve(attempt, cause=cause, error=None)
        hold._state.early.postpone(decision.not_before_s)
        if not (decision.step is Step.REOPEN and hold._state.is_replaced):
            scope = _scope_of(attempt, error, decision, was_open=status.opened_at is not None)
            status.record_end(attrs.evolve(attempt, scope=scope), is_failure=decision.step is not Step.REOPEN)
        if decision.step is Step.REOPEN:
            return self._reconnects(status, cause, attempt.wait_s), None
        if decision.step is Step.STOP:
            self.stop_timer()
            status.report_failure(Condition.FAILED, cause)
            return None, None
        delay_s = self._failed(status, cause, logged, decision, hold)
        if decision.step is Step.MOVE or not isinstance(error, Temporary):
            return delay_s, None
        # An explicit delay applies even if the third party recovers.
        gate = None if decision.is_timed else self._gate
        return delay_s, attempt.sooner or (gate.recovered_future() if gate is not None else None)

    def after_restart(self, status: HandleStatus, hold: Hold, why: str) -> tuple[float, None]:
        """Like `after_error`, after the handler was stopped by `reconnect`. It has not failed."""
        status.stalled("")
        self._reset_if_stable(status)
        why = hold.redact(why) or _DEFAULT_CAUSES[Step.REOPEN]
        status.report_reconnect(why, 0.0, is_repeated=self._short_lived > 1)
        return 0.0, None

    def start_timer(self, status: HandleStatus) -> None:
        """Start the timer that gives the resource up once it has been failing for too long. Idempotent."""
        if status.hold is None or status.hold.stays or not self._give_up_after:
            self.stop_timer()
        elif self._timer is None:
            now = self._clock.now()
            self._failing_since = now if self._failing_since is None else self._failing_since
            left_s = self._failing_since + FAILING_S * max(self._give_up_after / _FAILING_TIMES, 1) - now
            self._timer = asyncio.get_running_loop().call_later(max(left_s, 0), self._on_timer, status)

    def stop_timer(self) -> None:
        """Forget for how long the resource has been failing."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._failing_since = None

    def _on_timer(self, status: HandleStatus) -> None:
        self._timer = None
        # While `stays` is set, the next failure restarts the timer, including the time elapsed so far.
        if (
            status.stage is not HandleStage.LIVE
            or status.hold is None
            or status.hold.stays
            or self._failing_since is None
        ):
            return
        failing_s = max(round(self._clock.now() - self._failing_since), 1)
        self._timer = asyncio.get_running_loop().call_later(min(failing_s, FAILING_AGAIN_S), self._on_timer, status)
        status.give_up(failing_s)

    def _failed(
        self, status: HandleStatus, detail: str, error: BaseException | None, decision: Decision, hold: Hold
    ) -> float:
        """Report a failure; return how many seconds to wait before the next run."""
        self._reset_if_stable(status)
        status.errors = status.errors or Errors()
        status.errors.record(shown(detail))
        delay, gives_up = decision.wait_s(self.backoff.next_s), False
        if decision.counts:
            self.start_timer(status)
            # Early attempts don't count, or frequent requests for them would cause a quarantine.
            least = self._give_up_after if decision.step is Step.MOVE else 0
            self._failures = max(self._failures + (not hold._state.early.is_early), least)
            gives_up = status.stage is HandleStage.LIVE and 0 < self._give_up_after <= self._failures
            delay = max(delay, DECISION_S if gives_up else 0.0)
        else:
            self.stop_timer()
        status.report_failure(Condition.RETRYING, detail, error, delay)
        if gives_up:
            hold._state.early.postpone(DECISION_S)
            status.give_up()
        return delay

    def _reconnects(self, status: HandleStatus, why: str, retry_after_s: float | None) -> float:
        """Return the delay in seconds before a requested reconnect, which doesn't count as a failure."""
        if self._reset_if_stable(status):
            delay = retry_after_s or 0.0
        elif retry_after_s is not None:
            self.backoff.reset()
            self._failures, self._short_lived = 0, self._short_lived + 1
            delay = retry_after_s
        else:
            self._short_lived += 1
            # An application that keeps requesting reconnects must not connect more often than one that keeps failing.
            rests = 0 < self._give_up_after <= self._short_lived
            delay = max(self.backoff.next_s(), REST_S if rests else 0.0)
        status.report_reconnect(why, delay, is_repeated=self._short_lived > 1)
        return delay

    def _closed_early(self, status: HandleStatus) -> float:
        """Return the delay before restarting a handler that was cancelled because of the lease. It has not failed."""
        self._reset_if_stable(status)
        if status.stage is HandleStage.LIVE and status.condition is Condition.OPEN:
            status.set_condition(Condition.OPENING, "closed because the lease was about to expire")
        return 0.0

    def _reset_if_stable(self, status: HandleStatus) -> bool:
        """Forget earlier failures if the last connection was stable, and return whether it was."""
        if is_stable := status.was_stable():
            self.backoff.reset()
            self._failures = self._short_lived = 0
            status.errors = None
        return is_stable


def _scope_of(attempt: FailedAttempt, error: BaseException, decision: Decision, *, was_open: bool) -> Scope | None:
    """Return what has failed when a run ends with *error*, unless its kind has said so."""
    if attempt.scope is None or attempt.scope in SESSION_SCOPES:
        return attempt.scope
    if decision.step is Step.REOPEN:
        return Scope.SESSION
    if error.args == (RETURNED,):
        return None
    is_custom = getattr(error, "_pydrm_attempt", None) is None
    # Servers drop quiet connections, which then work again.
    is_relapse = is_custom and was_open and decision.counts and not is_lost_connection(error)
    return Scope.HANDLER if is_relapse else attempt.scope
