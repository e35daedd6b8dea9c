import pytest

from pydrm.monitoring.meters import Meter, Timeline


def steady(meter: Meter, rate: int, start: int, end: int) -> None:
    for number in range(start * rate, end * rate):
        meter.record(number / rate)


@pytest.mark.parametrize("seconds", [2, 7, 10, 14, 61])
def test_a_steady_rate_is_reported_from_the_start(seconds: int) -> None:
    meter = Meter()

    steady(meter, 20, 1003, 1003 + seconds)

    assert meter.rate(1003 + seconds) == pytest.approx(20)
    assert meter.messages == 20 * seconds


def test_the_rate_is_0_after_ten_silent_seconds_and_an_old_burst_does_not_return() -> None:
    meter = Meter()
    meter.record(1000, 500)

    rates = [meter.rate(now) for now in (1005, 1009.9, 1010)]
    meter.record(1022)

    assert rates == pytest.approx([100, 500 / 9.9, 0])
    assert (meter.rate(1025), meter.last_at) == (0.2, 1022)


def test_the_timeline_sums_all_meters_and_keeps_five_minutes() -> None:
    timeline = Timeline()
    first, second = Meter(timeline), Meter(timeline)
    for now in range(1000, 1400):
        first.record(now, 3)
        if now >= 1350:
            second.record(now)

    assert timeline.rate(1400) == 4
    assert timeline.rates(1400) == [3] * 50 + [4] * 10
    assert (timeline.rate(1420), timeline.rates(1420)[-5:]) == (0, [4, 0, 0, 0, 0])
