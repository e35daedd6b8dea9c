"""What follows a failed attempt, and what a customer may be told about it."""

import socket

import pytest

from pydrm import ConfigurationError, Elsewhere, Permanent, Reconnect, Temporary
from pydrm.agent.handles.outcomes.failure import (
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


@pytest.mark.parametrize(
    ("attempt", "interval_s", "waits"),
    [
        *[(response(status), 600, [10, 20, 40, 80, 160, 320, 600, 600]) for status in (408, 425, 500, 502)],
        *[(response(status, 0), 600, [60, 120, 240, 480, 600, 600]) for status in (429, 503)],
        (response(503, 2), 86_400, [60, 120, 240, 480, 960, 1920, 3600, 3600]),
        (response(429, 900), 600, [900, 900]),
        (response(429, 0), 10, [10, 20, 40, 60, 60]),
        (response(503, 0), 10, [10, 10]),
        (response(429, 2), 10, [10, 10]),
        (response(500), 2, [2, 2, 4, 8, 10]),
        (response(404), 86_400, [86_400, 86_400]),
        (FailedAttempt("no connection"), 600, [0, 0]),
        (FailedAttempt("the connection was lost", reached=True), 600, [0, 0]),
        (FailedAttempt("the proxy has no connection", 502), 600, [0, 0]),
        (FailedAttempt.in_callback(Temporary(delay=3)), 600, [3, 3]),
    ],
)
def test_least_waits_of_a_poll(attempt, interval_s, waits):
    found = []
    for _ in waits:
        found.append(decide(attempt, POLL, interval_s=interval_s, failing_s=sum(found)).min_s)

    assert found == waits


@pytest.mark.parametrize(("status", "counts"), [(429, False), (503, True)])
@pytest.mark.parametrize("cooldown_s", [None, 2.0])
def test_poll_without_a_requested_delay_fails_at_an_overload_but_not_at_a_rate_limit(status, counts, cooldown_s):
    """Counting rate limits would move and then quarantine a poll that only has to wait."""
    assert decide(response(status, 0), POLL, cooldown_s=cooldown_s, interval_s=600).counts == counts


def test_410_from_a_proxy_stops_nothing():
    assert decide(FailedAttempt("the proxy responded with HTTP 410", 410)).step is WAIT


def test_rate_limit_is_no_reason_to_try_another_node_whatever_its_status():
    assert (response(403).may_be_local, response(403, 60).may_be_local) == (True, False)


@pytest.mark.parametrize("policy", [POLL, WEBHOOK], ids=["poll", "webhook"])
def test_request_moves_only_after_a_status_that_may_depend_on_the_node(policy):
    moving = [status for status in range(400, 600) if status != 410 and not decide(response(status), policy).stays]

    assert moving == [403, 407, 451]


def test_source_keeps_its_interval_after_a_rate_limit():
    assert decide(response(503, 2), SOURCE, interval_s=600).min_s == 600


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
    waits = [decide(response(429, 0), POLL, interval_s=10, due_in_s=11, failing_s=s).min_s for s in (0, 10, 30)]

    assert waits == [11, 20, 40]


@pytest.mark.parametrize(("wait_s", "expected_s"), [(None, 7), (0, 0), (3, 3)])
def test_reconnect_backs_off_unless_it_names_a_wait(wait_s, expected_s):
    decision = decide(FailedAttempt("", raised=Reconnect, wait_s=wait_s))

    assert decision.wait_s(lambda: 7) == expected_s


@pytest.mark.parametrize("policy", [HANDLER, WEBHOOK], ids=["handler", "webhook"])
def test_rate_limit_without_a_delay_backs_off_where_there_is_no_interval(policy):
    assert decide(response(429, 0), policy).wait_s(lambda: 7) == 7


@pytest.mark.parametrize(("error", "counts"), [(Elsewhere(), True), (Permanent(), False)])
def test_request_for_another_node_counts_as_a_failure_but_a_permanent_error_does_not(error, counts):
    assert decide(FailedAttempt.of(error)).counts == counts


@pytest.mark.parametrize(("error", "in_app"), [(KeyError(), True), (ConnectionResetError(), False)])
def test_unexpected_exception_is_in_the_app_unless_it_is_a_network_error(error, in_app):
    """A node is slower to report itself as impaired after a failure in the application."""
    assert FailedAttempt.of(error).in_app == in_app
