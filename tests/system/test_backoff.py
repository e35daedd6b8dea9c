"""Backoff between attempts."""

from pydrm.system.backoff import Backoff


class FixedRandom:
    def __init__(self, value: float) -> None:
        self.value = value

    def random(self) -> float:
        return self.value


def test_ceiling_doubles_with_each_attempt_up_to_the_cap() -> None:
    backoff = Backoff(FixedRandom(0.5), base_s=1, cap_s=10)

    waits = [backoff.next_s() for _ in range(6)]

    assert waits == [0.5, 1, 2, 4, 5, 5]


def test_full_jitter_allows_a_zero_delay() -> None:
    backoff = Backoff(FixedRandom(0.0), base_s=1, cap_s=10)

    assert [backoff.next_s() for _ in range(3)] == [0, 0, 0]


def test_reset_restores_the_initial_ceiling() -> None:
    backoff = Backoff(FixedRandom(0.5), base_s=1, cap_s=10)
    for _ in range(5):
        backoff.next_s()

    backoff.reset()

    assert backoff.next_s() == 0.5


def test_an_outage_of_years_does_not_overflow() -> None:
    backoff = Backoff(FixedRandom(0.5), base_s=0.1, cap_s=30)

    waits = [backoff.next_s() for _ in range(5000)]

    assert waits[-1] == 15
