"""
Applies committed entries to the state and reports the outcomes to the participant and to callers.

    Rule 1.  No exception propagates into the core, which would apply the entry again.
    Rule 2.  If this version cannot apply an entry, the node stops instead of skipping it.
"""

from collections.abc import Callable

from pydrm.core.codec import UnknownCommand, decode_entry
from pydrm.core.decide.protocol import PROTOCOL, exceeds
from pydrm.core.machine import apply
from pydrm.core.state.state import State
from pydrm.engine.participant import Participant
from pydrm.engine.requests.proposals import Proposals
from pydrm.errors import Outdated
from pydrm.system.bugs import record_bug
from pydrm.system.log import event, get_logger

_log = get_logger(__name__)


class Applier:
    """Runs on the engine's loop."""

    def __init__(
        self,
        state: State,
        participant: Participant,
        proposals: Proposals,
        *,
        now: Callable[[], float],
        failed: Callable[[BaseException], None],
    ) -> None:
        """*failed* is called for the first entry that cannot be applied. Later entries are ignored."""
        self._state = state
        self._participant = participant
        self._proposals = proposals
        self._now = now
        self._failed = failed
        self._stopped = False

    def stop(self) -> None:
        """Stop applying entries. Idempotent."""
        self._stopped = True

    def apply(self, entry: bytes, index: int) -> None:
        if self._stopped:
            return
        try:
            self._apply(entry)
        except UnknownCommand as error:
            self._fail(Outdated(f"entry {index} cannot be applied by this pydrm: {error}; start a newer pydrm here"))
        except Exception as error:  # noqa: BLE001 (rule 1)
            self._fail(error)

    def _apply(self, entry: bytes) -> None:
        now = self._now()
        for request in decode_entry(entry):
            outcome = apply(self._state, request)
            if outcome.bug is not None:
                _log.error(
                    "a bug in the state machine: %r was rejected", request, exc_info=outcome.bug, extra=event("bug")
                )
                record_bug(outcome.bug)
            settings = self._state.settings
            if settings is not None and exceeds(settings):
                # From the next request on, other nodes may propose commands of that protocol.
                raise Outdated(
                    f"protocol {settings.protocol} is active, and this pydrm supports only up to protocol "
                    f"{PROTOCOL}; start a newer pydrm here"
                )
            self._participant.applied(request, outcome, now)
            if request.id is not None:
                self._proposals.applied(request.id, outcome.response)

    def _fail(self, error: BaseException) -> None:
        self._stopped = True
        self._failed(error)
