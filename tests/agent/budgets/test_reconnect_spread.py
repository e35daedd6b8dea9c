"""`ReconnectSpread`: mass reconnects are spread over a few seconds, and all others are immediate."""

import random

from pydrm.agent.budgets.reconnect_spread import SPREAD_S, ReconnectSpread

API = "api.example.com"


def test_a_few_losses_a_second_among_thousands_delay_none() -> None:
    """Five a second among 3,000, for an hour, at random moments."""
    rng = random.Random(7)
    losses, now = ReconnectSpread(rng), 0.0

    pauses = []
    while now < 3600:
        now += rng.expovariate(5.0)
        pauses.append(losses.pause_s(API, now, 3000))

    assert not any(pauses)


def test_when_all_are_lost_all_but_the_first_few_are_spread_out() -> None:
    losses = ReconnectSpread(random.Random(7))

    pauses = [losses.pause_s(API, number / 10_000, 1000 - number) for number in range(1000)]

    assert sum(pause == 0 for pause in pauses) == 50
    assert 0.4 * SPREAD_S < sum(pauses) / len(pauses) < 0.6 * SPREAD_S


def test_burst_ends_after_its_spread_time() -> None:
    """Even if individual connections keep dropping."""
    losses = ReconnectSpread(random.Random(7))
    for _ in range(100):
        losses.pause_s(API, 0.0, 100)

    pauses = {step / 2: losses.pause_s(API, step / 2, 100) for step in range(1, 30)}

    assert [at for at, pause in pauses.items() if pause] == [step / 2 for step in range(1, 11)]
