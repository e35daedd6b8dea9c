"""What follows a failed attempt, and what a customer may be told about it."""

import socket

import pytest

from pydrm import ConfigurationError, Elsewhere, Permanent, Reconnect, Temporary
from pydrm.agent.handles.failure import (
    HANDLER,
    POLL,
    RETRIED_CALLBACK,
    SOURCE,
    WEBHOOK,
    FailedAttempt,
    Origin,
    Step,
    decide,
)

POLICIES = (HANDLER, POLL, WEBHOOK, SOURCE, RETRIED_CALLBACK)
WAIT, REOPEN, MOVE, STOP, PAUSE, SKIP = Step


def response(status, retry_after_s=None):
    return FailedAttempt(f"HTTP status {status}", status, retry_after_s=retry_after_s, reached=True)


@pytest.mark.parametrize(
    ("attempt", "steps"),
    [
        (FailedAttempt.of(KeyError()), [WAIT] * 5),
        (FailedAttempt.of(Temporary()), [WAIT] * 5),
        (FailedAttempt.of(Reconnect()), [REOPEN] * 5),
        (FailedAttempt.of(Elsewhere()), [MOVE, MOVE, MOVE, MOVE, WAIT]),
        (FailedAttempt.of(Permanent()), [STOP, STOP, PAUSE, WAIT, SKIP]),
        (response(404), [WAIT] * 5),
        (response(410), [STOP, WAIT, PAUSE, WAIT, STOP]),
    ],
)
def test_step_for_each_policy(attempt, steps):
    assert [decide(attempt, policy).step for policy in POLICIES] == steps


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("attempt", [FailedAttempt.of(Temporary(delay=600)), response(429, retry_after_s=600)])
def test_requested_delay_is_honoured_and_not_counted(policy, attempt):
    decision = decide(attempt, policy, interval_s=10)

    assert (decision.wait_s(lambda: 9999), decision.not_before_s) == (600, 600)
    assert decision.stays and not decision.counts


def test_poll_backs_off_after_a_rate_limit_but_only_keeps_its_interval_after_a_rejection():
    def waits(attempt):
        return [decide(attempt, POLL, interval_s=60, failures=n).wait_s(lambda: 1) for n in (0, 1, 2, 99)]

    assert waits(response(429, retry_after_s=0)) == [60, 120, 240, 3600]
    assert waits(response(404)) == waits(response(503, retry_after_s=0)) == [60] * 4
    assert waits(response(500)) == [1] * 4


@pytest.mark.parametrize("policy", [POLL, SOURCE])
@pytest.mark.parametrize("attempt", [response(410), response(500), response(429, 0), FailedAttempt.of(Elsewhere())])
def test_handle_agrees_with_the_decision_of_a_kind(policy, attempt):
    decision = decide(attempt, policy, interval_s=60)

    again = decide(FailedAttempt.of(decision.error(attempt)))

    assert (again.step, again.min_s, again.counts) == (decision.step, decision.min_s, decision.counts)


def caused_by(cause):
    error = RuntimeError("wrapped")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("attempt", "origin", "summary"),
    [
        (response(503), Origin.THIRD_PARTY, "the server responded with HTTP 503"),
        (FailedAttempt("hunter2", 407), Origin.UNKNOWN, "an error occurred"),
        (
            FailedAttempt("hunter2", None, 1008, "hunter2", reached=True),
            Origin.THIRD_PARTY,
            "the server closed the connection with code 1008",
        ),
        (
            FailedAttempt("").after(caused_by(ConnectionRefusedError("hunter2"))),
            Origin.THIRD_PARTY,
            "the server refused the connection",
        ),
        (FailedAttempt("").after(ConnectionRefusedError(), is_direct=False), Origin.UNKNOWN, "the connection failed"),
        (FailedAttempt("").after(TimeoutError()), Origin.UNKNOWN, "the server did not respond in time"),
        (FailedAttempt("").after(socket.gaierror()), Origin.UNKNOWN, "the server's name could not be resolved"),
        (FailedAttempt.of(ConnectionRefusedError("hunter2")), Origin.UNKNOWN, "an error occurred"),
        (FailedAttempt.of(KeyError("hunter2")), Origin.UNKNOWN, "an error occurred"),
        (FailedAttempt.of(ConfigurationError("hunter2")), Origin.APP, "an internal error occurred"),
        (FailedAttempt.in_callback(Temporary("hunter2")), Origin.APP, "an internal error occurred"),
        (FailedAttempt.of(Permanent("hunter2", origin="third_party", cause="revoked")), Origin.THIRD_PARTY, "revoked"),
    ],
)
def test_origin_and_summary(attempt, origin, summary):
    assert (attempt.origin, attempt.summary) == (origin, summary)


def test_invalid_origin_is_rejected():
    with pytest.raises(ValueError, match='origin must be "third_party"'):
        Temporary("down", origin="server")


def test_backoff_of_a_poll_doubles_its_interval_and_not_its_phase_shift():
    limited = FailedAttempt("HTTP status 429", status=429, reached=True, retry_after_s=0.0)

    waits = [decide(limited, POLL, interval_s=60, due_in_s=64, failures=count).min_s for count in range(3)]

    assert waits == [64, 120, 240]
