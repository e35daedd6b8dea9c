"""
Separates polls that collide at a rate limit without bursts. Pure.

Polls whose phases are close share a claim, and are sent together. Such a limit accepts only one of them, and the
others return to their phases, so the same polls would be rejected in every interval.

    Rule 1.  After a rate limit, a poll waits a little longer, at random. It never waits less, because an earlier retry
             can get the app banned.
    Rule 2.  It then keeps the time of its retry, and is claimed at once and individually. That ends with its run: when
             it moves or fails again. Nothing is stored.
    Rule 3.  It only keeps a time that is shortly after its phase, and slews as usual until it has one. Otherwise polls
             that return together, after a start or an outage, would stay together.
    Rule 4.  Rule 2 takes a commit for each request, and an outage with status 503 affects all polls. So it only applies
             on a node with few polls.

Only polls that are claimed follow these rules. The others aren't batched.
"""

import attrs

from pydrm.handlers.http_poll.schedule import next_due_s, phase_after_s

# The longest additional wait, as a fraction of the interval.
EXTRA_WAIT_MAX = 0.1
# The latest time that a poll keeps, as a fraction of the interval after its phase.
SHIFT_MAX = 0.3
# A node has few polls if they would be at most this frequent at this poll's interval. That bounds the added commits.
POLLS_PER_S_MAX = 2.0
# For the additional wait and the number of polls, a longer interval counts as this one.
INTERVAL_MAX_S = 60.0


def extra_wait_s(interval_s: float, chance: float) -> float:
    """Return how much longer a rate-limited poll waits (rule 1). *chance* is a random number from 0 to 1."""
    return chance * EXTRA_WAIT_MAX * min(interval_s, INTERVAL_MAX_S)


@attrs.define
class OwnTime:
    """
    The time within its interval at which a poll is sent, for one run of its handler.

    Attributes:
        avoids_collisions: Whether the run follows a rate limit, on a node with few polls. Its claims aren't batched.
        shift_s: How long after its phase the poll is due. Other nodes can't compute such a time from a watermark.
    """

    _id: str
    _interval_s: float
    avoids_collisions: bool
    shift_s: float = attrs.field(init=False, default=0.0)

    def begin(self, now_s: float, *, polls: int) -> None:
        """Record that a poll begins at *now_s*, in seconds since the epoch, on a node that runs this many *polls*."""
        if polls > POLLS_PER_S_MAX * min(self._interval_s, INTERVAL_MAX_S):
            self.avoids_collisions, self.shift_s = False, 0.0
        elif self.avoids_collisions and not self.shift_s:
            shift_s = (now_s - phase_after_s(self._id, self._interval_s, now_s)) % self._interval_s
            if shift_s < SHIFT_MAX * self._interval_s:
                self.shift_s = shift_s

    def next_due_s(self, polled_s: float) -> float:
        """Return when the poll is due after one at *polled_s*."""
        return next_due_s(self._id, self._interval_s, polled_s - self.shift_s) + self.shift_s
