"""
`TurnLength`: how long the callbacks' next turn lasts. The application comes first, but must not starve its feeds.

A request waits for a turn at each of its awaits, so turns are short. But a saturated app may run for 300 ms in each
*gap* between two turns, and turns of 20 ms would then leave 6% of the loop to all feeds. So beside long gaps, the turns
grow until callbacks have about a fifth of it. Decision 0050 has the trade-off.

An idle app must keep its short pauses, though, and two things make it look busy:

- A garbage collection causes one long gap. So the quietest part of the recent gaps counts.
- Tasks that callbacks spawn continue in the gaps, so longer turns would cause longer gaps, and so on. A few of the
  recent turns are therefore always short, and the gaps that they cause limit the other turns.
"""

from collections import deque

# Short enough for the app's requests, and long enough that a thousand quick callbacks share one yield.
TURN_S = 0.02

# Up to this gap, turns don't grow. An app at 80% load needs four times a short turn, which its last callback overruns.
_LONG_GAP_S = 0.085

# A turn grows by this part of the rest of the gap. Requests pile up during a turn and lengthen the next gap, so with
# a larger part, the turns would stay long after a spike.
_GROWTH = 0.5

# The turns reach this length whenever the app needs more of the loop than they leave it.
TURN_MAX_S = 0.12

_GAPS_KEPT = 15

# Concurrent requests tend to compute in the same iteration of the loop, and only do I/O in the next few. So this many
# consecutive gaps are averaged, and as many consecutive turns are short.
_SPAN = 3


class TurnLength:
    """
    Attributes:
        usual_s: The current length of the turns, other than those that are always short.
    """

    def __init__(self) -> None:
        self.usual_s = TURN_S
        self._gaps_s: deque[float] = deque(maxlen=_GAPS_KEPT)
        self._turns = 0

    def reset(self) -> None:
        """Forget the gaps, because the callbacks have caught up. The app may be idle when they next wait."""
        self.usual_s = TURN_S
        self._gaps_s.clear()
        self._turns = 0

    def next_s(self, gap_s: float) -> float:
        """Return the length of the turn that begins after the app has run for *gap_s*."""
        self._gaps_s.append(gap_s)
        self._turns += 1
        if len(self._gaps_s) > 1:
            excess_s = max(self._quietest_gap_s() - _LONG_GAP_S, 0.0)
            self.usual_s = min(TURN_S + _GROWTH * excess_s, TURN_MAX_S)
        is_short_turn = self._turns % _GAPS_KEPT >= _GAPS_KEPT - _SPAN
        return TURN_S if is_short_turn else self.usual_s

    def _quietest_gap_s(self) -> float:
        gaps_s = list(self._gaps_s)
        if len(gaps_s) < 2 * _SPAN:
            # A single long gap could be part of every span.
            return min(gaps_s)
        return min(sum(gaps_s[start : start + _SPAN]) for start in range(len(gaps_s) - _SPAN + 1)) / _SPAN
