"""
The rule for live feeds as a whole; see `judge`. A change that helps with one fault often harms with another.

To run other seeds: `PYDRM_SEEDS=100-105 pytest tests/handlers/delivery/test_judge.py`.
"""

from statistics import mean

import pytest

from tests.handlers.delivery.judge import Fault, SdkError, play
from tests.support.seeds import seeds
from tests.support.virtual_time import VirtualTime

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("seed", seeds(1))]

OUTAGES = [Fault(error, down_s) for error in (ConnectionRefusedError, SdkError, TimeoutError) for down_s in (3, 240)]
BAD_MESSAGES = [Fault(error, bad=share) for error in (KeyError, SdkError) for share in (0.02, 0.3)]


def judged(faults, event, seed):
    """Return the cases, after checking what holds for every fault."""
    with VirtualTime() as clock:
        score = clock.run(play(clock, faults, event, seed))
    assert (score.uncounted, score.unplanned) == (0, 0)
    for case in score.cases:
        assert case.stored == sorted(set(case.stored)) and not case.overwritten
    return score.cases


@pytest.mark.parametrize("event", ["", "disconnect"])
def test_outage_loses_nothing(event, seed):
    cases = judged(OUTAGES, event, seed)

    # If an outage ends during a call that then times out, the probe after it works. That is not a proof.
    assert sum(case.lost for case in cases if case.fault.error is not TimeoutError) == 0
    assert max(case.lost for case in cases) <= 4


def test_long_outage_loses_nothing_and_needs_few_calls(seed):
    cases = judged([Fault(ConnectionRefusedError, 900)], "", seed)

    assert sum(case.lost for case in cases) == 0
    assert max(case.calls.total() - len(case.stored) for case in cases) < 900 / 5


@pytest.mark.parametrize("event", ["", "deploy"])
def test_bad_messages_cost_no_others_and_little_time(event, seed):
    cases = judged(BAD_MESSAGES, event, seed)

    bad_calls = [calls for case in cases for number, calls in case.calls.items() if number not in case.good]
    assert sum(case.lost for case in cases) == 0
    assert mean(bad_calls) < 5
    assert mean(delay_s for case in cases for delay_s in case.delays_s) < 9


def test_deploy_during_an_outage_counts_what_it_loses(seed):
    cases = judged([Fault(ConnectionRefusedError, 240)], "deploy", seed)

    assert sum(case.lost for case in cases) > 0
