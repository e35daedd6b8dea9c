"""
`Progress`: whether the current or last run of a handler has worked.

Its thresholds are heuristics, and they change when and where a resource is opened, not only its status:

    property          used by                 effect
    is_stable         `RetrySchedule`         the backoff and the count of failures start over
                      `health.stability`      the cluster forgets which nodes gave the resource up
                      `health.self_check`     an impaired node passes its trial
    has_worked        `RetrySchedule`         a login wasn't rejected; an inherited backoff and a trial end
    is_established    `budgets.rate_limits`   the third party's cooldowns stop doubling
    confirmed_since   `outages`               resources that failed in the same place are retried
                      `health.self_check`     this node can reach the third party
    has_messages      the handle              only the status
    scopes            `WorkRecord`            only the status: these failures have ended
"""

import msgspec

from pydrm.core.state.records.failures import Scope
from pydrm.monitoring.meters import Meter
from pydrm.system.clock import Clock

# A connection that has been open for this long was not dropped at once.
STABLE_S = 5.0
# Servers end a session that hasn't logged in within this time, and send it at most this many messages.
SHORT_SESSION_S = 45.0
GREETING_MESSAGES_MAX = 3


# Each hold has one, so exclude it from garbage collection.
class Progress(msgspec.Struct, gc=False):
    """
    Attributes:
        opened_at: When the run reported that the resource is open, or None if it hasn't.
        is_open: Whether it still is.
        is_untested: Whether the resource counts as open before any response from the third party.
        idle_timeout_s: The `idle_timeout` that the definition sets, or 0.
    """

    _clock: Clock
    _meter: Meter
    _has_connection: bool = True
    opened_at: float | None = None
    is_open: bool = False
    is_untested: bool = False
    idle_timeout_s: float = 0.0
    _messages_before: int = 0

    # --- events ------------------------------------------------------------------------------------------------------

    def run_begins(self) -> None:
        self.opened_at, self._messages_before = None, self._meter.messages

    def opened(self) -> None:
        self.opened_at, self.is_open = self._clock.now(), True

    def closed(self) -> None:
        self.is_open, self._messages_before = False, self._meter.messages

    def assume_open(self) -> None:
        self.is_untested = True

    def responded(self) -> None:
        self.is_untested = False

    def expect_messages(self, idle_timeout_s: float) -> None:
        self.idle_timeout_s = idle_timeout_s

    # --- queries -----------------------------------------------------------------------------------------------------

    @property
    def open_since(self) -> float | None:
        """When the current connection was opened, or None if the resource isn't open."""
        return self.opened_at if self.is_open else None

    @property
    def confirmed_since(self) -> float | None:
        """Like `open_since`, but None until the third party has responded."""
        return None if self.is_untested else self.open_since

    @property
    def has_messages(self) -> bool:
        """Whether the current connection has received a message."""
        return self._meter.messages > self._messages_before

    @property
    def is_stable(self) -> bool:
        """Whether the current or last connection was opened at least `STABLE_S` ago."""
        return self.opened_at is not None and self._clock.now() - self.opened_at >= STABLE_S

    @property
    def is_established(self) -> bool:
        """Whether a connection is open, and has received more than a greeting or has lasted `SHORT_SESSION_S`."""
        return Scope.SESSION in self.scopes

    @property
    def has_worked(self) -> bool:
        """Whether the run did some work, however short it was."""
        # A poll or a source is only open after a success.
        has_fetched = self.opened_at is not None and not self._has_connection and not self.is_untested
        return has_fetched or self.is_established or self.is_stable

    @property
    def scopes(self) -> list[Scope]:
        """The scopes in which the open connection has worked; see `work_record`."""
        if (since := self.open_since) is None or not self._has_connection:
            return []
        open_s, messages = self._clock.now() - since, self._meter.messages - self._messages_before
        has_data, is_long = messages > GREETING_MESSAGES_MAX, open_s >= SHORT_SESSION_S
        proofs = {
            Scope.ATTEMPT: has_data or open_s >= STABLE_S,
            Scope.SESSION: has_data or is_long,
            # Comments keep an event stream from timing out, but are no messages.
            Scope.SILENCE: messages > 0 or (is_long and open_s >= 2 * self.idle_timeout_s),
            Scope.HANDLER: messages > 0 or is_long,
            Scope.CALLBACK: is_long,
        }
        return [scope for scope, is_proven in proofs.items() if is_proven]
