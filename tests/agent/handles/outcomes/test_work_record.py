"""The verdict that follows from work and failed attempts."""

import pytest

from pydrm.agent.handles.outcomes.work_record import MESSAGE_FAILURE_S, WorkRecord
from pydrm.core.commands.handles import Streak
from pydrm.core.state.records.failures import Failing, Fault, Origin, Scope
from tests.agent.handles.handlers import opened

THEIRS, OURS = Fault(Origin.THIRD_PARTY, "rejected"), Fault(Origin.APP, "internal error")
TIMEOUT = Fault(Origin.UNKNOWN, "timeout")


def fail(record, scope, fault, *times_s):
    for at_s in times_s:
        record.failed(scope, fault, at_s, at_s * 1000)
    return record


def verdict(record):
    streak = record.verdict
    return streak.fault and (streak.since_ms / 1000, streak.fault.origin, streak.origin_since_ms / 1000)


@pytest.mark.parametrize("scope", Scope)
def test_failure_is_dated_from_the_first_in_a_row(scope):
    threshold = {Scope.SESSION: 3, Scope.SILENCE: 3, Scope.MESSAGE: 3, Scope.HANDLER: 2}.get(scope, 1)
    record = fail(WorkRecord(), scope, THEIRS, *range(1, threshold))
    assert not record.is_failing and not record.has_changed_here

    fail(record, scope, THEIRS, threshold)

    assert verdict(record) == (1, "third_party", 1)


def test_work_restarts_the_count():
    record = fail(WorkRecord(), Scope.MESSAGE, OURS, 1, 2)

    record.worked([Scope.MESSAGE], 3000)

    assert fail(record, Scope.MESSAGE, OURS, 4, 5).verdict == Streak()


def test_reconnect_does_not_end_the_failure_of_a_callback():
    record = fail(WorkRecord(), Scope.MESSAGE, OURS, 1, 2, 3)
    assert verdict(fail(record, Scope.ATTEMPT, THEIRS, 10, 11)) == (1, "third_party", 10)

    record.worked(opened(600, 100).scopes, 20_000)

    assert verdict(record) == (1, "app", 20)


def test_expired_failure_of_messages_resumes_with_the_next_one():
    record = fail(WorkRecord(), Scope.MESSAGE, OURS, 1, 2, 3)

    record.expire(3 + MESSAGE_FAILURE_S, 0)

    assert record.verdict == Streak(worked=True)
    assert verdict(fail(record, Scope.MESSAGE, OURS, 3600)) == (1, "app", 1)


def test_new_holder_follows_the_cluster_until_it_has_a_verdict_of_its_own():
    record, recorded = WorkRecord(), Failing("r", 1000, THEIRS, 5000, Scope.ATTEMPT)
    record.inherit(recorded, 10)
    assert verdict(fail(record, Scope.ATTEMPT, THEIRS, 11)) == (1, "third_party", 5)

    record.worked(Scope, 12_000)
    record.inherit(recorded, 13)

    assert record.verdict == Streak(worked=True)


def test_recovery_of_the_previous_holder_is_inherited():
    record = WorkRecord()
    record.inherit(Failing("r", 1000, OURS, 1000, Scope.MESSAGE), 10)

    record.inherit(None, 11)

    assert record == WorkRecord()


@pytest.mark.parametrize("scope", [Scope.ATTEMPT, Scope.SESSION, Scope.SILENCE, Scope.HANDLER])
def test_timeout_keeps_the_evidence_against_the_third_party_until_the_resource_works(scope):
    record = fail(fail(WorkRecord(), scope, THEIRS, 1, 2, 3), Scope.ATTEMPT, TIMEOUT, 4)
    assert (verdict(record), record.verdict.fault.cause) == ((1, "third_party", 1), "rejected")

    record.worked(Scope, 5000)

    assert verdict(fail(record, Scope.ATTEMPT, TIMEOUT, 6)) == (6, "unknown", 6)


def test_timeout_keeps_the_evidence_of_an_earlier_holder():
    record = WorkRecord()
    record.inherit(Failing("r", 1000, THEIRS, 1000), 0)

    assert verdict(fail(record, Scope.ATTEMPT, TIMEOUT, 9)) == (1, "third_party", 1)


def test_failure_of_the_app_replaces_the_evidence_and_is_not_kept():
    record = fail(fail(WorkRecord(), Scope.ATTEMPT, THEIRS, 1), Scope.ATTEMPT, OURS, 2)
    assert verdict(record) == (1, "app", 2)

    assert verdict(fail(record, Scope.ATTEMPT, TIMEOUT, 3)) == (1, "unknown", 3)


@pytest.mark.parametrize(("first", "second"), [(Scope.ATTEMPT, Scope.MESSAGE), (Scope.SESSION, Scope.SESSION)])
def test_evidence_does_not_cover_what_fails_after_the_server_has_accepted_a_connection(first, second):
    record = fail(fail(WorkRecord(), first, THEIRS, 1, 2, 3), second, TIMEOUT, 4, 5, 6)

    assert record.verdict.fault.origin is Origin.UNKNOWN


def test_login_does_not_end_sessions_that_the_server_rejected_too():
    record = fail(WorkRecord(), Scope.SESSION, THEIRS, 1, 2)

    fail(record, Scope.SESSION, Fault(Origin.APP, in_hook=True), 3)

    assert record.hook_scopes == []


@pytest.mark.parametrize("scope", Scope)
def test_resource_is_down_only_if_it_fails_to_start_or_to_connect(scope):
    """Other nodes end their backoffs when a resource recovers that was down."""
    record = fail(WorkRecord(), scope, THEIRS, 1, 2, 3)

    assert record.verdict.fault.while_open == (scope not in (Scope.STARTUP, Scope.ATTEMPT))


def test_bad_sessions_add_up_before_the_cluster_has_a_record_of_them():
    record = fail(WorkRecord(), Scope.SESSION, THEIRS, 1, 2)

    record.inherit(None, 2)

    assert fail(record, Scope.SESSION, THEIRS, 3).is_failing
