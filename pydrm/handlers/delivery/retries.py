"""
Backoff, logging and status for callbacks with `on_error="retry"`.

A message is retried in place: the handler waits, so later messages and the checkpoint wait too. The failures don't
count against the resource or its node. Another node would use the same database, and moving the resource would discard
the messages that are waiting here.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import attrs

from pydrm.agent.handles.handle import delay_of
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.secret_policy import REFERENCE
from pydrm.agent.reports.backoff import Backoff
from pydrm.agent.reports.truncation import message_of
from pydrm.core.state.records.resource import Resource
from pydrm.errors import Temporary
from pydrm.handlers.delivery.log_fields import log_fields
from pydrm.system.clock import Clock, Random
from pydrm.system.log import event
from pydrm.text.redaction import redact

BACKOFF_MAX_S = 5.0

# A lower bound, so that `Temporary(delay=0)` doesn't keep a processor busy.
DELAY_MIN_S = 0.01

# The failures of one message are logged at ERROR level at most once in this interval.
LOG_AGAIN_S = 60.0

# Matches the names of headers that carry a credential. Shorter values would match unrelated text.
_CREDENTIAL = re.compile("auth|cookie|key|secret|token", re.IGNORECASE)
_SECRET_CHARACTERS_MIN = 4


@attrs.frozen
class Retried:
    """A callback that was registered with `on_error="retry"`."""

    name: str
    function: Callable[[Any], Awaitable[Any]]
    clock: Clock
    random: Random

    def __call__(self, message: Any) -> Awaitable[Any]:
        return self.function(message)


class Retries:
    """
    The attempts to deliver one message, from its first failure until `close`.

    Args:
        subject: Names the message, such as "entry 17-0".
    """

    def __init__(self, callback: Retried, hold: Hold, subject: str, logger: logging.Logger) -> None:
        self._callback = callback
        self._hold = hold
        self._subject = subject
        self._logger = logger
        self._backoff = Backoff(callback.random, cap_s=BACKOFF_MAX_S)
        self._attempts = 0
        self._logged_at = float("-inf")
        self._stays, hold.stays = hold.stays, True

    def failed(self, error: BaseException) -> float:
        """Log and report a failed attempt. Return the seconds until the next one."""
        self._attempts += 1
        now = self._callback.clock.now()
        level = logging.DEBUG
        if now - self._logged_at >= LOG_AGAIN_S:
            level, self._logged_at = logging.ERROR, now
        self._logger.log(
            level,
            "a callback failed; %s is retried, and later messages wait (attempt %d)",
            self._subject,
            self._attempts,
            exc_info=error,
            extra=event("callback.failed", log_fields(self._hold)),
        )
        cause = ": ".join(filter(None, (type(error).__name__, message_of(error, self._redact))))
        self._hold.stalled(f"callback {self._callback.name!r} is stuck on {self._redact(self._subject)}: {cause}")
        asked_s = delay_of(error) if isinstance(error, Temporary) else None
        return max(self._backoff.next_s() if asked_s is None else asked_s, DELAY_MIN_S)

    def abandon(self) -> None:
        """Log that the hold has ended before the message was delivered."""
        self._logger.warning(
            "the resource was closed while %s was being retried; it and later messages are lost unless the resource "
            "resumes from a checkpoint",
            self._subject,
            extra=event("callback.abandoned", log_fields(self._hold)),
        )

    def close(self) -> None:
        """Restore the status of the resource."""
        self._hold.stays = self._stays
        self._hold.stalled("")

    def _redact(self, text: str) -> str:
        """Remove the resource's secrets from *text*, because the detail is replicated and shown to operators."""
        return redact(self._hold.redact(text), dict.fromkeys(_literal_secrets(self._hold.resource), "{redacted}"))


def _literal_secrets(resource: Resource) -> Iterator[str]:
    """Yield the credentials that the definition contains directly, rather than by reference."""
    headers = resource.get("headers")
    lines = [line for name, line in headers.items() if _CREDENTIAL.search(name)] if isinstance(headers, dict) else []
    urls = [url for url in map(resource.get, ("url", "proxy")) if "@" in str(url) or "?" in str(url)]
    for value in (resource.get("password"), *urls, *[str(line).rpartition(" ")[2] for line in lines]):
        if isinstance(value, str) and len(value) >= _SECRET_CHARACTERS_MIN and not REFERENCE.search(value):
            yield value
