"""
Tracks the app's requests until they are applied on this node. Sans I/O.

A request is retried with the same id until it is applied or its deadline passes. The state machine deduplicates
retries. The result comes from applying the log locally, so callers can read their own writes.

Events and definitions are bulk data. They wait here, in order, until the `Window` has room. Other requests overtake
them, so that a burst doesn't delay releases, checkpoints or deliveries.
"""

import math
from collections import deque
from collections.abc import Callable
from itertools import count

import msgspec

from pydrm.core.codec import request_of
from pydrm.core.command_table import COMMANDS
from pydrm.core.commands.event_store import Publish, PublishTo, RestoreOffloaded
from pydrm.core.commands.handles import HandOverMessages
from pydrm.core.commands.request import RequestId
from pydrm.core.commands.resources import AddConfigured, AddResources, RemoveConfigured, RemoveResources
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.responses import CommandResponse
from pydrm.engine.requests.window import Window
from pydrm.errors import Unavailable

Resolve = Callable[[CommandResponse | BaseException], None]

RETRY_S = 1.0
_CHECK_S = 0.05
# A larger request is retried later in proportion, because a copy would only queue behind it on a narrow link.
_RETRY_BYTES = 64 * 1024
# Removals are small, but must not overtake additions.
_BULK = {
    COMMANDS[one].number
    for one in (
        Publish,
        PublishTo,
        RestoreOffloaded,
        AddResources,
        AddConfigured,
        RemoveResources,
        RemoveConfigured,
        HandOverMessages,
    )
}


class _Proposal(msgspec.Struct):
    command: bytes
    deadline: float
    resolve: Resolve
    sent_at: float = 0.0
    retry_at: float = 0.0
    backoff_s: float = RETRY_S
    encoded: bytes = b""


class Proposals:
    def __init__(self) -> None:
        self._client: Incarnation | None = None
        self._sequences = count(1)
        self._unsent: list[_Proposal] = []
        self._bulk: deque[_Proposal] = deque()  # waiting for room in the window
        self._sent: dict[int, _Proposal] = {}
        self._window = Window()
        # A request stays here after its caller has timed out, because its data is still on the way.
        self._in_window: dict[int, _Proposal] = {}
        self._now = self._checked_at = self._scanned_at = 0.0

    def add(self, command: bytes, deadline: float, resolve: Resolve) -> None:
        """
        Propose *command*, as encoded by `encode_command`.

        *resolve* is called once, with the result, or with Unavailable after *deadline* on the engine's clock.
        """
        (self._bulk if command[0] in _BULK else self._unsent).append(_Proposal(command, deadline, resolve))

    def joined(self, client: Incarnation) -> None:
        """
        Make requests as *client* from now on.

        Requests sent by another incarnation can never complete, so their callers get Unavailable.
        """
        if client == self._client:
            return
        self._client = client
        self._sequences = count(1)
        self._window, self._in_window = Window(), {}
        sent, self._sent = self._sent, {}
        for proposal in sent.values():
            proposal.resolve(
                Unavailable("this node lost its lease meanwhile; whether the request took effect is unknown")
            )

    @property
    def in_progress(self) -> bool:
        """Whether any request is pending."""
        return bool(self._sent or self._unsent or self._bulk)

    @property
    def may_send_bulk(self) -> bool:
        """Whether bulk data is waiting and the window has room for it."""
        return bool(self._bulk) and self._window.has_capacity

    def retry_now(self) -> None:
        """Retry all requests soon, after a leader change or a new connection."""
        for proposal in self._sent.values():
            proposal.retry_at = 0.0
            proposal.backoff_s /= 2  # `due` doubles it again, and this attempt should not add to the backoff
        self._checked_at = 0.0
        self._window.path_changed()

    def due(self, now: float) -> list[bytes]:
        """Return the encoded requests to submit now."""
        due = []
        # Thousands may be pending, so they are scanned periodically instead of on every tick.
        if now - self._checked_at >= _CHECK_S:
            self._checked_at = now
            for proposal in self._sent.values():
                if proposal.retry_at <= now:
                    # Exponential backoff: retries must not add to the load of a busy cluster.
                    proposal.backoff_s *= 2
                    proposal.retry_at = now + proposal.backoff_s
                    due.append(proposal.encoded)
        if self._client is not None and (self._unsent or self.may_send_bulk):
            due += self._number_unsent(self._client, now)
        return due

    def _number_unsent(self, client: Incarnation, now: float) -> list[bytes]:
        numbered = []
        floor = next(iter(self._sent), None)
        while self.may_send_bulk:
            self._unsent.append(self._bulk.popleft())
            self._window.used_bytes += len(self._unsent[-1].command)
        for proposal in self._unsent:
            sequence = next(self._sequences)
            floor = sequence if floor is None else floor
            proposal.encoded = request_of(proposal.command, RequestId(*client, sequence, floor))
            proposal.sent_at = now
            proposal.retry_at = now + RETRY_S * max(len(proposal.command) / _RETRY_BYTES, 1)
            self._sent[sequence] = proposal
            if proposal.command[0] in _BULK:
                self._in_window[sequence] = proposal
            numbered.append(proposal.encoded)
        self._unsent.clear()
        return numbered

    def applied(self, id: RequestId, response: CommandResponse) -> None:
        """Deliver the result of a request that was applied on this node."""
        if (id.node, id.incarnation) == self._client:
            if id.sequence in self._in_window:
                self._leave_window(id.sequence, self._now)
            proposal = self._sent.pop(id.sequence, None)
            if proposal is not None:
                proposal.resolve(response)

    def _leave_window(self, sequence: int, applied_at: float) -> None:
        proposal = self._in_window.pop(sequence)
        self._window.release(len(proposal.command), applied_at - proposal.sent_at, others_wait=bool(self._bulk))

    def fail_overdue(self, now: float) -> None:
        """
        Fail the requests whose deadline has passed.

        Call it at each tick, since it also sets the time for `applied`. It scans the requests at most every `_CHECK_S`.
        """
        self._now = now
        if now - self._scanned_at < _CHECK_S:
            return
        self._scanned_at = now
        if late := [p for p in (*self._unsent, *self._bulk) if p.deadline <= now]:
            self._unsent = [p for p in self._unsent if p.deadline > now]
            self._bulk = deque(p for p in self._bulk if p.deadline > now)
            busy = "" if self._window.has_capacity else ", or too much data was waiting to be replicated"
            for proposal in late:
                # This says nothing about the outcome of the call: earlier requests of it may be committed.
                proposal.resolve(Unavailable(f"no quorum within the timeout{busy}. Retry the call"))
        for sequence in [s for s, p in self._sent.items() if p.deadline <= now]:
            message = (
                "no quorum within the timeout; the request may still take effect, even after a later change, which "
                "it would undo. Retry the call"
            )
            self._sent.pop(sequence).resolve(Unavailable(message))
        for sequence in [s for s, p in self._in_window.items() if p.retry_at <= now and s not in self._sent]:
            self._leave_window(sequence, math.inf)

    def abandon(self, error: BaseException) -> None:
        """Fail all pending requests with *error* when the engine stops."""
        for proposal in [*self._unsent, *self._bulk, *self._sent.values()]:
            proposal.resolve(error)
        self._unsent.clear()
        self._bulk.clear()
        self._sent.clear()
