"""`HoldStatus`: how a kind sets the condition and the detail of its resource. `HandleStatus` keeps and reports them."""

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.parts.redactor import Redactor
from pydrm.agent.handles.parts.services import HoldOwner
from pydrm.core.state.records.assignments import Condition


class HoldStatus:
    """
    Each change costs a Raft log entry. Pass a detail that quotes the third party through `Redactor.redact` first.

    Attributes:
        stays: Set this while moving the resource wouldn't help; see `Hold.stays`. Each run begins without it.
    """

    __slots__ = ("_owner", "_redactor", "stays")

    def __init__(self, owner: HoldOwner, redactor: Redactor) -> None:
        self.stays = False
        self._owner = owner
        self._redactor = redactor

    def ready(self, detail: str = "") -> None:
        """Show the resource as open."""
        self._owner.report(Condition.OPEN, self._redactor.without_registered(detail))

    def retrying(self, detail: str, attempt: FailedAttempt | None = None) -> None:
        """Show the resource as down, because of *attempt*. It moves unless `ready` follows soon, or it `stays`."""
        if attempt is not None:
            self._owner.explain(attempt)
        self._owner.report(Condition.RETRYING, self._redactor.without_registered(detail))

    def stalled(self, detail: str, delay_s: float = 0.0, attempt: FailedAttempt | None = None) -> None:
        """
        Show the resource as retrying in *delay_s* seconds, without counting a failure. An empty *detail* ends that.

        Pass the *attempt* that caused it, unless it was passed to `Attempts.failed`.
        """
        if attempt is not None:
            self._owner.explain(attempt)
        self._owner.stalled(self._redactor.without_registered(detail), delay_s)

    def waiting(self, key: object, text: str) -> None:
        """Show what the resource waits for in its detail, until this is called with that *key* and an empty *text*."""
        self._owner.waiting(key, text)
