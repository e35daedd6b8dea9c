"""`FailedCall`: one exception of a message callback, and how it appears in the logs, the counters and the status."""

from __future__ import annotations

import logging

import attrs

from pydrm.agent.handles.exceptions import raised_by_app
from pydrm.agent.handles.failure import RETRIED_CALLBACK, FailedAttempt, Step, decide
from pydrm.agent.handles.hold import Hold
from pydrm.core.state.records.failures import Scope
from pydrm.errors import Temporary
from pydrm.handlers.delivery.counters import Counts


class FailedCall:
    """
    Attributes:
        name: That of the callback.
        subject: Names the message, such as "entry 17-0".
        attempt: Describes *error* without its text.
        decision: Has the delay that *error* asks for.
        is_alone, has_lost_send, is_last: See `Facts`.
    """

    def __init__(
        self,
        hold: Hold,
        name: str,
        subject: str,
        error: BaseException,
        counts: Counts,
        logger: logging.Logger,
        *,
        is_alone: bool,
        has_lost_send: bool,
        is_last: bool,
    ) -> None:
        self.name = name
        self.subject = subject
        self.error = error
        self.is_alone = is_alone
        self.has_lost_send = has_lost_send
        self.is_last = is_last
        # In a group, only `Temporary` counts. A task group cancels its other tasks, so a skip would lose their work.
        raised = raised_by_app(error)
        self.attempt = FailedAttempt.in_callback(raised if isinstance(raised, Temporary) else error)
        self.decision = decide(self.attempt, RETRIED_CALLBACK)
        self._hold = hold
        self._counts = counts
        self._logger = logger

    @property
    def is_permanent(self) -> bool:
        return self.decision.step is Step.SKIP

    def log(self, consequence: str) -> None:
        """Log the error, and its *consequence* for the message."""
        self._counts.failure_log.failed(self._hold, self.name, self.error, self._logger, consequence)

    def record(self) -> None:
        """Record that the message was not handled. A few in a row show the resource as failing."""
        self._hold._attempts.record_failure(attrs.evolve(self.attempt, scope=Scope.MESSAGE))

    def drop(self, why: str) -> None:
        """Count and log that the message is lost."""
        self._counts.callback_failures += 1
        self.log(f"{self.subject} is dropped, because {why}, and the server won't send it again")
        self.record()
