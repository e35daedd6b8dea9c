"""Since when a resource has been failing."""

import pytest

from pydrm.core.commands.handles import Failure, GiveUp, Streak
from pydrm.core.commands.resources import PauseResources, ResumeResources, SetCheckpoint
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.failures import Failing, Fault, Origin
from pydrm.manager.views.failing import failing_summary, longest_failures_s
from pydrm.manager.views.rows import resource_row
from tests.core.build import Cluster, add, remove, through_bytes
from tests.core.decide.handles.streaks import report
from tests.core.timed_cluster import timed_cluster

THEIRS, OURS = Fault(Origin.THIRD_PARTY, "HTTP status 503"), Fault(Origin.APP, "internal error")


def cluster(*names, resources=("r",), protocol=5) -> Cluster:
    built = timed_cluster(len(names), protocol=protocol)
    built.apply(add(*resources))
    return built


def test_first_failure_outlasts_moves_and_quarantines():
    built = cluster("a", "b")
    report(built, Streak(1000, THEIRS))

    for since_ms in (2000, 3000):
        claim = built.claim("r")
        failure = Failure("r", 0, claim.token, "refused", streak=Streak(since_ms, OURS))
        built.apply(GiveUp(claim.node, claim.incarnation, (failure,), 60_000))
        built.settle()

    assert "r" in built.state.quarantined
    assert through_bytes(built.state).failing == built.state.failing == {"r": Failing("r", 1000, OURS)}
    assert through_bytes(built.state).digest == built.state.digest


def test_failures_are_part_of_the_digest():
    one, other = cluster("a"), cluster("a")

    report(one, Streak(1000, THEIRS))
    report(other, Streak(1000, OURS))

    assert one.state.digest != other.state.digest


@pytest.mark.parametrize(
    ("protocol", "digest"), [(5, 0xD3265DD36D31F9A6C7B7B07A6617DCDF), (6, 0xC5ED1ACDF8EC403B368D9DBE133A45F)]
)
def test_digest_of_a_failure_is_that_of_release_0_5_0(protocol, digest):
    """Nodes of two versions compare their digests during an upgrade."""
    built = cluster("a", protocol=protocol)

    report(built, Streak(1000, THEIRS, origin_since_ms=700))

    assert built.state.failing.digest == digest


def test_holder_that_only_waits_keeps_the_last_fault():
    built = cluster("a")
    report(built, Streak(1000, THEIRS))

    assert report(built, Streak(2000)).changes == ()


def test_success_ends_the_failure_even_if_its_report_was_replaced():
    built = cluster("a")
    report(built, Streak(1000, THEIRS))

    report(built, Streak(2000, THEIRS, worked=True))
    assert built.state.failing["r"].since_ms == 2000

    report(built, Streak(worked=True), Condition.OPEN)
    assert built.state.failing == {}


@pytest.mark.parametrize("command", [add("r", url="other"), PauseResources(("r",), ""), remove("r")])
def test_new_definition_pause_and_removal_end_the_failure_despite_late_reports(command):
    built = cluster("a")
    report(built, Streak(1000, THEIRS))

    built.apply(command)
    report(built, Streak(1000, OURS))

    assert built.state.failing == {}
    assert failing_summary(built.state)["total"] == 0


@pytest.mark.parametrize("command", [add("r"), add("r", weight=2), ResumeResources(("r",)), SetCheckpoint("r", b"1")])
def test_retrying_the_same_definition_keeps_the_failure(command):
    built = cluster("a")
    report(built, Streak(1000, THEIRS), Condition.FAILED)

    built.apply(command)
    built.settle()

    assert built.state.failing == {"r": Failing("r", 1000, THEIRS)}


def test_before_protocol_5_the_history_dates_the_failure():
    built = cluster("a", protocol=4)
    built.wall_ms = 5_000_000
    built.tell_time()
    report(built, Streak(1000, THEIRS))
    built.wall_ms = 6_000_000
    built.tell_time()
    built.give_up("r")
    built.settle()

    assert built.state.failing == {}
    row = resource_row(built.state, "r")
    assert (row["state"], row["failing_since"], row["origin"]) == ("quarantined", 5000.0, "unknown")
    assert failing_summary(built.state)["origins"] == {"third_party": 0, "app": 0, "unknown": 1}

    built.apply(RaiseProtocol(5))
    built.apply(ResumeResources(("r",)))
    report(built, Streak(9_000_000, THEIRS))

    assert built.state.failing == {"r": Failing("r", 5_000_000, THEIRS)}


def test_summary_names_the_longest_failures_first():
    built = cluster("a", resources="0123456789")
    for number in range(1, 8):
        report(built, Streak(10_000 - 1000 * number, OURS if number < 3 else THEIRS), id=str(number))

    summary = failing_summary(built.state)

    assert (summary["total"], summary["origins"]) == (7, {"third_party": 5, "app": 2, "unknown": 0})
    assert [row["id"] for row in summary["longest"]] == list("76543")
    assert longest_failures_s(built.state, 10.0) == {"third_party": 7.0, "app": 2.0, "unknown": 0.0}


@pytest.mark.parametrize(("protocol", "origin_since"), [(5, 1.0), (6, 7.0)])
def test_row_says_since_when_its_origin_has_applied(protocol, origin_since):
    built = cluster("a", protocol=protocol)
    report(built, Streak(1000, OURS, origin_since_ms=1000))

    report(built, Streak(1000, THEIRS, origin_since_ms=7000))

    row = resource_row(through_bytes(built.state), "r")
    assert (row["failing_since"], row["origin"], row["origin_since"]) == (1.0, "third_party", origin_since)


@pytest.mark.parametrize(("protocol", "origin"), [(5, "unknown"), (6, "third_party")])
def test_self_paused_resource_is_failing_only_in_its_row_until_it_is_resumed(protocol, origin):
    built = cluster("a", protocol=protocol)

    built.apply(PauseResources(("r",), "gone", disabled=True, streak=Streak(1000, THEIRS, origin_since_ms=1000)))
    built.settle()

    assert resource_row(built.state, "r")["origin"] == origin
    assert failing_summary(built.state)["total"] == 0
    assert set(longest_failures_s(built.state, 5000.0).values()) == {0}
    built.apply(ResumeResources(("r",)))
    assert resource_row(built.state, "r")["origin"] is None


@pytest.mark.parametrize("protocol", [6, 7])
@pytest.mark.parametrize("pauses_itself", [False, True])
def test_circumstances_of_a_fault_are_stored_since_protocol_7(protocol, pauses_itself):
    built, plain = cluster("a", protocol=protocol), Fault(Origin.APP, "locked")
    fault = Fault(Origin.APP, "locked", in_hook=True, is_delayed=True)
    streak = Streak(1000, fault, origin_since_ms=1000)

    if pauses_itself:
        built.apply(PauseResources(("r",), "gone", disabled=True, streak=streak))
    else:
        report(built, streak)

    restored = through_bytes(built.state)
    assert restored.failing["r"].fault == (fault if protocol == 7 else plain)
    assert len(restored.failing["r"].parts()) == (9 if protocol == 7 else 7)
    assert restored.digest == built.state.digest
