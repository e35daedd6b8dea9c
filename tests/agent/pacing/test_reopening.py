"""`Reopening`: how fast handles are opened after one lease after another was lost."""

from __future__ import annotations

import math

from pydrm.agent.pacing.reopening import FIRST_PER_S, IN_A_ROW_S, Reopening


def opened(reopening: Reopening, since: float, seconds: float, *, short: bool = False) -> int:
    """Open as many as there is room for, twenty times a second; return how many that were."""
    count = 0
    for step in range(1, round(20 * seconds) + 1):
        room = reopening.room(since + step / 20, short=short)
        if room == math.inf:
            return 1_000_000
        reopening.opened(int(room))
        count += int(room)
    return count


def test_after_one_lost_lease_everything_may_be_opened_at_once():
    reopening = Reopening()
    assert reopening.room(0.0, short=False) == math.inf

    reopening.lease_lost(100.0)
    assert reopening.room(101.0, short=False) == math.inf

    reopening.lease_lost(100.0 + 2 * IN_A_ROW_S)
    assert reopening.room(101.0 + 2 * IN_A_ROW_S, short=False) == math.inf


def test_after_the_second_in_a_row_few_are_opened_and_then_more_and_more():
    reopening = Reopening()
    reopening.lease_lost(100.0)
    reopening.lease_lost(105.0)

    first, second, third = (opened(reopening, at, 1.0) for at in (110.0, 111.0, 112.0))

    assert 0.8 * FIRST_PER_S <= first < second < third < 4 * FIRST_PER_S
    assert opened(reopening, 113.0, 20.0) == 1_000_000


def test_a_lease_that_runs_short_begins_anew_and_some_are_opened_all_the_same():
    reopening = Reopening()
    reopening.lease_lost(100.0)
    reopening.lease_lost(105.0)
    opened(reopening, 110.0, 5.0)

    assert 0.8 * FIRST_PER_S <= opened(reopening, 116.0, 1.0, short=True) <= 2 * FIRST_PER_S
    assert opened(reopening, 117.0, 1.0) <= 2 * FIRST_PER_S


def test_a_minute_after_the_last_one_everything_may_be_opened_again():
    reopening = Reopening()
    reopening.lease_lost(100.0)
    reopening.lease_lost(105.0)

    assert reopening.room(106.0, short=False) < 1
    assert reopening.room(106.0 + 2 * IN_A_ROW_S, short=False) == math.inf
