"""Which polls count as long polls."""

import pytest

from pydrm.handlers.http_poll.long_polls import LongPollGuess

OUTCOMES = {
    "held": lambda guess: guess.succeeded(25, changed=False),
    "news": lambda guess: guess.succeeded(0.5, changed=True),
    "unchanged": lambda guess: guess.succeeded(0.5, changed=False),
    "slow": lambda guess: guess.succeeded(4, changed=False),
    "slow-error": lambda guess: guess.failed_again(4),
    "error": lambda guess: guess.failed_again(0.5),
    "timeout": lambda guess: guess.failed_again(30),
}


@pytest.mark.parametrize(
    ("interval", "outcomes", "is_long_poll"),
    [
        (1, "", True),
        (5, "", False),
        (5, "held", True),
        (60, "held", False),
        (0.1, "held unchanged", False),
        (1, "news news held news news", True),
        (1, "held news news news", False),
        (0.1, "news " * 19, True),
        (0.1, "news " * 20, False),
        (0.1, "slow", False),
        (1, "error", True),
        (1, "slow-error", False),
        (1, "timeout", False),
        (0.1, "timeout", True),
    ],
)
def test_guess_follows_the_responses(interval, outcomes, is_long_poll):
    guess = LongPollGuess.of(interval, None)
    for outcome in outcomes.split():
        OUTCOMES[outcome](guess)

    assert guess.is_long_poll is is_long_poll
