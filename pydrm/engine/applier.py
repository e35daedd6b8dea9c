"""
`Applier`: applies committed entries to the state, and passes the outcomes on to the participant and to callers.

    Rule 1.  It never raises into the core, which would apply the entry again.
    Rule 2.  An entry that this version cannot apply is neither skipped nor guessed at: the node stops.
"""

from __future__ import annotations

from collections.abc import Callable

from pydrm.core.codec import UnknownCommand, decode_entry
from pydrm.core.decide.protocol import PROTOCOL, exceeds
from pydrm.core.machine import apply
from pydrm.core.state.state import State
from pydrm.engine.participant import Participant
from pydrm.engine.requests.proposals import Proposals
from pydrm.errors import Outdated
from pydrm.system.log import event, get_logger

_log = get_logger(__name__)


class Applier:
    """Belongs to the engine's loop."""

    def __init__(
        self,
        state: State,
        participant: Participant,
        proposals: Proposals,
        *,
        now: Callable[[], float],
        failed: Callable[[BaseException], None],
    ) -> None:
        """*failed* is called at the first entry that cannot be applied. After that no entry is applied."""
        self._state = state
        self._participant = participant
        self._proposals = proposals
        self._now = now
        self._failed = failed
        self._stopped = False

    def stop(self) -> None:
        """Apply no more entries. Idempotent."""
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
                    "a bug in the state machine: %r is refused", request, exc_info=outcome.bug, extra=event("bug")
                )
            settings = self._state.settings
            if settings is not None and exceeds(settings):
                # From the next request on, other nodes may propose commands of that protocol.
                raise Outdated(
                    f"protocol {settings.protocol} is in force, and this pydrm can apply no more than protocol "
                    f"{PROTOCOL}; start a newer pydrm here"
                )
            self._participant.applied(request, outcome, now)
            if request.id is not None:
                self._proposals.applied(request.id, outcome.answer)

    def _fail(self, error: BaseException) -> None:
        self._stopped = True
        self._failed(error)
