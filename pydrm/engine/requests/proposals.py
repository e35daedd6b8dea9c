"""
Tracks the app's requests until they are applied on this node. Sans I/O.

A request is retried with the same id until it is applied or its deadline passes. The state machine deduplicates
retries. The result comes from applying the log locally, so callers can read their own writes.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

import msgspec

from pydrm.core.codec import request_of
from pydrm.core.commands.request import RequestId
from pydrm.core.state.answers import Answer
from pydrm.core.state.records.nodes import Incarnation
from pydrm.errors import Unavailable

Resolve = Callable[[Answer | BaseException], None]

RETRY_S = 1.0
_CHECK_S = 0.05


class _Proposal(msgspec.Struct):
    command: bytes
    deadline: float
    resolve: Resolve
    retry_at: float = 0.0
    backoff_s: float = RETRY_S
    encoded: bytes = b""


class Proposals:
    def __init__(self) -> None:
        self._client: Incarnation | None = None
        self._sequences = count(1)
        self._unsent: list[_Proposal] = []
        self._sent: dict[int, _Proposal] = {}
        self._looked_at = self._gave_up_at = 0.0

    def add(self, command: bytes, deadline: float, resolve: Resolve) -> None:
        """
        Propose *command*, as encoded by `encode_command`.

        *resolve* is called once, with the result, or with Unavailable after *deadline* on the engine's clock.
        """
        self._unsent.append(_Proposal(command, deadline, resolve))

    def joined(self, client: Incarnation) -> None:
        """
        Make requests as *client* from now on.

        Requests sent by another incarnation can never complete, so their callers get Unavailable.
        """
        if client == self._client:
            return
        self._client = client
        self._sequences = count(1)
        sent, self._sent = self._sent, {}
        for proposal in sent.values():
            proposal.resolve(
                Unavailable("this node lost its lease meanwhile; whether the request took effect is unknown")
            )

    @property
    def under_way(self) -> bool:
        """Whether any request is pending."""
        return bool(self._sent or self._unsent)

    def retry_now(self) -> None:
        """Retry all requests soon, after a leader change or a new connection."""
        for proposal in self._sent.values():
            proposal.retry_at = 0.0
            proposal.backoff_s /= 2  # `due` doubles it again, and this attempt should not add to the backoff
        self._looked_at = 0.0

    def due(self, now: float) -> list[bytes]:
        """Return the encoded requests to submit now."""
        due = []
        # Thousands may be pending, so they are scanned periodically instead of on every tick.
        if now - self._looked_at >= _CHECK_S:
            self._looked_at = now
            for proposal in self._sent.values():
                if proposal.retry_at <= now:
                    # Exponential backoff: retries must not add to the load of a busy cluster.
                    proposal.backoff_s *= 2
                    proposal.retry_at = now + proposal.backoff_s
                    due.append(proposal.encoded)
        if self._client is not None and self._unsent:
            due += self._number_unsent(self._client, now)
        return due

    def _number_unsent(self, client: Incarnation, now: float) -> list[bytes]:
        numbered = []
        floor = next(iter(self._sent), None)
        for proposal in self._unsent:
            sequence = next(self._sequences)
            floor = sequence if floor is None else floor
            proposal.encoded = request_of(proposal.command, RequestId(*client, sequence, floor))
            proposal.retry_at = now + RETRY_S
            self._sent[sequence] = proposal
            numbered.append(proposal.encoded)
        self._unsent.clear()
        return numbered

    def applied(self, id: RequestId, answer: Answer) -> None:
        """Deliver the result of a request that was applied on this node."""
        if (id.node, id.incarnation) == self._client:
            proposal = self._sent.pop(id.sequence, None)
            if proposal is not None:
                proposal.resolve(answer)

    def give_up(self, now: float) -> None:
        """
        Fail the requests whose deadline has passed.

        Cheap to call often: it scans the requests at most every `_CHECK_S`.
        """
        if now - self._gave_up_at < _CHECK_S:
            return
        self._gave_up_at = now
        for proposal in [p for p in self._unsent if p.deadline <= now]:
            self._unsent.remove(proposal)
            # This says nothing about the outcome of the call: earlier requests of it may be committed.
            proposal.resolve(Unavailable("no quorum within the timeout. Retry the call"))
        for sequence in [s for s, p in self._sent.items() if p.deadline <= now]:
            message = (
                "no quorum within the timeout; the request may still take effect, even after a later change, which "
                "it would undo. Retry the call"
            )
            self._sent.pop(sequence).resolve(Unavailable(message))

    def abandon(self, error: BaseException) -> None:
        """Fail all pending requests with *error* when the engine stops."""
        for proposal in [*self._unsent, *self._sent.values()]:
            proposal.resolve(error)
        self._unsent.clear()
        self._sent.clear()
