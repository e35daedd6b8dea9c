"""A gateway sends 502 and 504 both for an overloaded receiver and for a bad event. In virtual time."""

import asyncio
import random
from collections import Counter

import pytest
from aiohttp import web

from pydrm import Webhook
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.handlers.webhook.overload import Overload
from tests.handlers.virtual_node import run
from tests.handlers.webhook.deliveries import SECRET


class Gateway:
    """
    Rejects the events whose number is in *bad*, and any event for which `is_overloaded` returns True.

    Attributes:
        lag: For each accepted event, how many later ones had been published when it arrived.
        errors: How often each event was rejected.
        first_retry_after: How many events had been accepted when the first retry arrived.
    """

    def __init__(self, bad=(), status=502):
        self.bad = set(bad)
        self.status = status
        self.is_overloaded = lambda: False
        self.work_s = 0.02
        self.working = 0
        self.published = 0
        self.lag = {}
        self.errors = Counter()
        self.first_retry_after = None

    async def respond(self, request):
        number = await request.json()
        if number in self.errors and self.first_retry_after is None:
            self.first_retry_after = len(self.lag)
        if number in self.bad or self.is_overloaded():
            self.errors[number] += 1
            return web.Response(status=self.status)
        self.lag.setdefault(number, self.published - number)
        self.working += 1
        await asyncio.sleep(self.work_s)
        self.working -= 1
        return web.Response()

    def receive(self, pauses_s, *, bad_topic="orders", **fields):
        """Publish an event, numbered from 1, before each of the pauses."""

        async def scenario(drm, url):
            await drm.add(Webhook("hook", url=url, topics="#", secret=SECRET, allow=["127.0.0.1/32"], **fields))
            for number, pause_s in enumerate(pauses_s, 1):
                self.published = number
                await drm.publish(bad_topic if number in self.bad else "orders", number)
                await asyncio.sleep(pause_s)

        run(scenario, self.respond)

    def late(self, first):
        """Return the good events from *first* on that are missing, or had fallen more than three behind."""
        good = set(range(first, self.published + 1)) - self.bad
        return sorted(number for number in good if number not in self.lag or self.lag[number] > 3)


@pytest.mark.parametrize(
    ("status", "bad"),
    [
        pytest.param(502, range(10, 100, 10), id="every tenth"),
        pytest.param(504, random.Random(1).sample(range(1, 100), 12), id="at random"),
        pytest.param(502, [number for number in range(100) if number % 20 in (4, 5)], id="pairs"),
    ],
)
@pytest.mark.slow
def test_bad_events_delay_no_others_once_they_are_recognized(status, bad):
    gateway = Gateway(bad, status)

    gateway.receive([1 / 3] * 100)

    assert gateway.late(first=45) == []


@pytest.mark.slow
def test_bad_events_are_recognized_despite_a_backlog():
    """Throttling keeps the backlog from ending, and new events usually go ahead of the retries."""
    gateway = Gateway(range(10, 400, 10))

    gateway.receive([0] * 399 + [40], budget="customer")

    assert gateway.first_retry_after < 100
    assert len(gateway.lag) == 400 - len(gateway.bad)


@pytest.mark.slow
def test_burst_of_a_bad_topic_delays_no_other_topic():
    gateway = Gateway([3, *range(40, 60)])

    gateway.receive([1 / 3] * 70, bad_topic="refunds")

    assert gateway.late(first=30) == []


@pytest.mark.costly
def test_bad_event_gets_a_single_early_attempt_once_the_pattern_is_clear():
    gateway = Gateway([2, 12])

    gateway.receive([2] * 30)

    assert gateway.errors[12] == 3


@pytest.mark.parametrize("bad", [[], [2]])
@pytest.mark.slow
def test_receiver_with_too_few_workers_is_throttled(bad):
    """It manages ten events per second, and gets twelve after a quiet start."""
    gateway = Gateway(bad)
    gateway.work_s = 0.2
    gateway.is_overloaded = lambda: gateway.working >= 2

    gateway.receive([1] * 20 + [1 / 12] * 120 + [30])

    assert len(gateway.lag) == gateway.published - len(bad)
    assert 0 < gateway.errors.total() - gateway.errors[2] < 20


@pytest.mark.slow
def test_rate_limit_that_answers_502_is_learned():
    """Like the row `webhook` of `benchmarks.rate_limits --status 502`."""
    gateway = Gateway()
    allowed_at = 0.0

    def exceeds_limit():
        nonlocal allowed_at
        now = asyncio.get_running_loop().time()
        if now < allowed_at:
            return True
        allowed_at = now + 0.1
        return False

    gateway.is_overloaded = exceeds_limit

    gateway.receive([1 / 12] * 120 + [30])

    assert len(gateway.lag) == gateway.published
    assert 0 < gateway.errors.total() < 20


@pytest.mark.parametrize(("bad", "bad_topic", "errors_max"), [([], "", 4), ([2], "orders", 9), ([2], "refunds", 9)])
@pytest.mark.slow
def test_restarting_receiver_is_throttled_and_misses_nothing(bad, bad_topic, errors_max):
    """After a bad event, the first four errors don't throttle."""
    gateway = Gateway(bad)
    gateway.is_overloaded = lambda: 40 <= gateway.published < 70

    gateway.receive([1 / 3] * 79 + [40], bad_topic=bad_topic)

    assert len(gateway.lag) == 80 - len(bad)
    assert 0 < gateway.errors.total() - gateway.errors[2] <= errors_max


def throttles(overload, topic="orders", now=0.0, *, status=502, is_bad_event=False, reached=True, **fields):
    failure = FailedAttempt("", status, reached=reached, **fields)
    return overload.failed(topic, failure, now, is_bad_event=is_bad_event).retry_after_s is not None


def with_bad_event(topic="orders", status=502):
    overload = Overload()
    overload.succeeded("orders", 0.0, previous_status=None)
    for _ in range(2):
        throttles(overload, topic, status=status, is_bad_event=True)
    return overload


def test_one_failed_retry_is_not_enough_evidence():
    overload = Overload()

    throttles(overload, is_bad_event=True)
    assert throttles(overload)

    throttles(overload, is_bad_event=True)
    assert not throttles(overload)


def test_failed_retry_does_not_lower_the_pace_itself():
    assert not throttles(Overload(), is_bad_event=True)


def test_bad_event_with_another_status_does_not_explain_a_gateway_error():
    assert throttles(with_bad_event(status=400))


@pytest.mark.parametrize("fields", [{"status": 503}, {"retry_after_s": 0.0}, {"retry_after_s": 9}, {"reached": False}])
def test_explicit_rate_limits_and_errors_of_a_proxy_always_throttle(fields):
    assert throttles(with_bad_event(), **fields)


def test_fifth_error_in_a_row_throttles():
    overload = with_bad_event()

    assert [throttles(overload) for _ in range(5)] == [False] * 4 + [True]


@pytest.mark.parametrize(
    ("successes", "is_retried", "expected"), [(2, False, True), (4, False, False), (1, True, False)]
)
def test_frequent_errors_throttle_unless_their_retries_fail_too(successes, is_retried, expected):
    overload = with_bad_event()

    for _ in range(20):
        throttles(overload)
        for _ in range(successes):
            overload.succeeded("orders", 0.0, previous_status=None)
        if is_retried:
            throttles(overload, is_bad_event=True)

    assert throttles(overload) is expected


def test_accepted_retry_throttles_for_a_minute_even_if_other_retries_fail():
    overload = with_bad_event()

    overload.succeeded("orders", 0.0, previous_status=502)

    assert all(throttles(overload, now=now, is_bad_event=True) for now in (58.0, 59.0))
    assert not throttles(overload, now=61.0)


@pytest.mark.parametrize(("previous_status", "expected"), [(504, True), (500, False)])
def test_accepted_retry_of_a_gateway_error_refutes_the_bad_event(previous_status, expected):
    overload = with_bad_event()

    overload.succeeded("orders", 0.0, previous_status=previous_status)

    assert throttles(overload, now=100.0) is expected


def test_topic_is_bad_only_until_one_of_its_events_is_accepted():
    overload = with_bad_event("refunds")
    assert not any(throttles(overload, "refunds") for _ in range(5))

    overload.succeeded("refunds", 0.0, previous_status=None)

    assert any(throttles(overload, "refunds") for _ in range(5))


def test_only_the_latest_bad_topics_are_remembered():
    overload = with_bad_event("refunds")

    for number in range(100):
        throttles(overload, f"refunds.{number}", is_bad_event=True)

    assert not any(throttles(overload, "refunds.99") for _ in range(5))
    assert any(throttles(overload, "refunds") for _ in range(5))
