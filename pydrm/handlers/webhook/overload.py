"""
`Overload`: decides which of a receiver's errors are treated as a rate limit. Sans I/O.

Standard Webhooks 1.0 asks a sender to slow down after 502 and 504, because a gateway sends them when the receiver is
overloaded. But it also sends them when one type of event crashes the receiver, or takes too long. Slowing down then
only delays the other events.

The retries tell the two apart. An overloaded receiver accepts some of them, whereas a bad event fails again although a
later one was accepted. So these statuses are a rate limit until that has happened twice, and again once a retry
succeeds.

A receiver with bad events can also go down or be overloaded, and its retries may then wait behind a backlog. So errors
are still a rate limit if they pile up faster than retries explain them. But bad events often come in bursts, as from a
nightly job, so those that their topic identifies don't count.
"""

from math import inf

import attrs

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.handlers.webhook.schedule import UNSTEADY_S

_GATEWAY_ERRORS = (502, 504)

# An overloaded receiver often rejects its first retry by chance.
_BAD_RETRIES_MIN = 2
# How many errors may await their explanation. Each success excuses a part of one, so that they don't add up in a
# backlog in which up to one event in five is bad.
_UNEXPLAINED_MAX = 4
_EXCUSED_PER_SUCCESS = 0.25
# After this many gateway errors without a verdict, the retries are probably stuck behind a backlog.
_UNDECIDED_MAX = 4
# A topic may contain an id, so there can be any number of them.
_TOPICS_MAX = 32


class Overload:
    """What one receiver's gateway errors have meant so far. Times are in seconds on the node's clock."""

    __slots__ = ("_accepted_topic", "_bad_retries", "_bad_topics", "_errors", "_recovered_at", "_unexplained")

    def __init__(self) -> None:
        # When the receiver last accepted an event after a gateway error, and the failed retries of bad events since.
        self._recovered_at = -inf
        self._bad_retries = 0
        # The gateway errors since then.
        self._errors = 0
        # The topics with a bad event and no success since, oldest first.
        self._bad_topics: list[str] = []
        # The topic of the last success.
        self._accepted_topic: str | None = None
        # How many recent gateway errors are not known to be those of bad events.
        self._unexplained = 0.0

    def succeeded(self, topic: str, now: float, *, previous_status: int | None) -> None:
        """Record that an event was accepted. *previous_status* rejected its previous attempt, if any."""
        self._accepted_topic = topic
        if self._unexplained:
            self._count_unexplained(-_EXCUSED_PER_SUCCESS)
        if topic in self._bad_topics:
            self._bad_topics.remove(topic)
        if previous_status in _GATEWAY_ERRORS:
            self._recovered_at = now
            self._bad_retries = 0
            self._errors = 0

    def failed(self, topic: str, failure: FailedAttempt, now: float, *, is_bad_event: bool) -> FailedAttempt:
        """
        Record *failure*, and return it, as a rate limit if it means overload.

        Args:
            is_bad_event: Whether the event has failed in the same way before, and a later one was accepted.
        """
        if not failure.is_overload or failure.retry_after_s is not None:
            return failure
        if failure.reached and failure.status in _GATEWAY_ERRORS:
            self._errors += 1
            if is_bad_event:
                self._record_bad_event(topic)
            elif topic not in self._bad_topics:
                self._count_unexplained(+1)
            is_steady = now - self._recovered_at >= UNSTEADY_S
            has_bad_events = self._bad_retries >= _BAD_RETRIES_MIN
            is_explained = has_bad_events and self._unexplained <= _UNEXPLAINED_MAX
            # The first retries closely follow a cooldown, so throttling would learn a very low pace from them.
            is_evidence = is_bad_event and self._bad_retries <= _BAD_RETRIES_MIN
            if is_steady and (is_explained or is_evidence):
                return failure
        return attrs.evolve(failure, retry_after_s=0.0)

    def awaits_retry(self, now: float) -> bool:
        """Whether gateway errors keep coming, and too few retries have been sent to tell what they mean."""
        is_steady = now - self._recovered_at >= UNSTEADY_S
        return is_steady and self._errors >= _UNDECIDED_MAX and self._bad_retries < _BAD_RETRIES_MIN

    def _record_bad_event(self, topic: str) -> None:
        self._bad_retries += 1
        self._count_unexplained(-1)
        # Only the errors of a topic that works can reveal an outage, so one must remain.
        another_topic_works = self._accepted_topic not in (None, topic)
        if another_topic_works and topic not in self._bad_topics:
            self._bad_topics.append(topic)
            del self._bad_topics[:-_TOPICS_MAX]

    def _count_unexplained(self, difference: float) -> None:
        """Change the count within bounds, so that a long outage doesn't take equally long to forget."""
        self._unexplained = min(max(self._unexplained + difference, 0), 2 * _UNEXPLAINED_MAX)
