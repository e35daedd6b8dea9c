"""
`FailedAttempt`: why a connection or a request failed, in the same form for every kind. See decision 0041.

A kind describes what happened. `Hold.failed` starts the cooldown that this calls for, and `Handle` decides when and
where to try again. Nothing may depend on the wording of `cause`.
"""

from __future__ import annotations

import asyncio
from math import isnan
from typing import TypeVar

import attrs

from pydrm.agent.reports.truncation import message_of
from pydrm.errors import ConfigurationError, DrmError, HandlerError, Temporary

# The cap on the retry delay requested by a handler, because the value may come from a third party.
DELAY_MAX_S = 86_400.0

E = TypeVar("E", bound=HandlerError)


@attrs.frozen
class FailedAttempt:
    """
    Attributes:
        cause: What the status shows. It must be redacted.
        status: The HTTP status from the server or from a proxy, if any.
        close_code, close_reason: From the server's WebSocket close frame, if any.
        asked_s: The delay that the server asked for; 0 for a rate limit without one, None if it isn't a rate limit.
        reached: Whether the server itself responded.
        in_app: Whether the fault was in the application's own code, such as a hook.
        error: The application's unexpected exception, if any. It is not redacted.
        wait_s: The minimum backoff, such as the interval of a poll. After `Reconnect`, it replaces the backoff.
        sooner: Ends the backoff when it completes.
    """

    cause: str
    status: int | None = None
    close_code: int | None = None
    close_reason: str = ""
    asked_s: float | None = None
    reached: bool = False
    in_app: bool = False
    error: BaseException | None = attrs.field(default=None, repr=False)
    wait_s: float | None = None
    sooner: asyncio.Future[None] | None = None

    @classmethod
    def of(cls, error: BaseException) -> FailedAttempt:
        """Describe the exception of a handler. Its message is used, because it may have been redacted on its way."""
        if not isinstance(error, (HandlerError, ConfigurationError)):
            cause = f"{type(error).__name__}: {message_of(error)}"
            return cls(cause, in_app=not isinstance(error, (OSError, DrmError)), error=error)
        attempt: FailedAttempt = getattr(error, "_attempt", None) or cls("", asked_s=delay_of(error) or None)
        return attrs.evolve(attempt, cause=message_of(error))

    def attach(self, error: E) -> E:
        """Return *error*, which this now describes."""
        error._attempt = self
        return error

    def without_error(self) -> FailedAttempt:
        """Return a copy to keep. A traceback would keep the objects of the failed run alive."""
        return attrs.evolve(self, error=None)

    @property
    def is_gone(self) -> bool:
        """Whether the status is 410 Gone, the only one that declares itself permanent (RFC 9110, section 15.5.11)."""
        return self.reached and self.status == 410

    @property
    def is_rejection(self) -> bool:
        """Whether the same request would fail again: not after 5xx, 408 Request Timeout or 425 Too Early (RFC 8470)."""
        return self.status is not None and self.status < 500 and self.status not in (408, 425)

    @property
    def is_overload(self) -> bool:
        """Whether a server or its gateway is overloaded, which may concern only one of the services behind a host."""
        return self.status in (502, 503, 504, 529)

    @property
    def may_be_local(self) -> bool:
        """Whether another node might succeed. Allow lists and proxies respond with 403 or 407."""
        return self.asked_s is None and (not self.reached or self.status in (403, 407))


def delay_of(error: BaseException) -> float | None:
    """Return the delay of a `Temporary` in seconds, capped at one day, or None if it has none that is a number."""
    delay = error.delay if isinstance(error, Temporary) else None
    if isinstance(delay, bool) or not isinstance(delay, (int, float)):
        return None
    bounded = float(min(max(delay, 0), DELAY_MAX_S))
    return None if isnan(bounded) else bounded
