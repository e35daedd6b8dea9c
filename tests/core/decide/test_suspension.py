"""Pauses and quarantines, which leave a resource temporarily unassigned."""

import pytest

from pydrm.core.commands.handles import Blame, Failure, GiveUp, HandleReport, Report
from pydrm.core.commands.resources import AddResources, EndQuarantine, PauseResources, RemoveResources, ResumeResources
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.definitions import SuspensionCause
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import Cluster, add, cluster, define, numbered, rejected, through_bytes
from tests.core.timed_cluster import timed_cluster


def pause(cluster: Cluster, *ids: str) -> None:
    assert isinstance(cluster.do(PauseResources(ids, "maintenance")), Done)


def quarantine(cluster: Cluster, resource: str) -> int:
    """Have every node give up the resource. Return the quarantine's number."""
    while resource not in cluster.state.quarantined:
        cluster.give_up(resource)
        cluster.release(resource)
    return cluster.state.quarantined[resource]


def prove(cluster: Cluster, resource: str) -> None:
    claim = cluster.claim(resource)
    report = HandleReport(resource, 0, claim.token, Condition.OPEN, proven=True)
    cluster.apply(Report(claim.node, claim.incarnation, (report,)))


# --- pauses ----------------------------------------------------------------------------------------------------------


def test_a_paused_resource_is_released_and_then_has_no_holder() -> None:
    """Its holder closes it first."""
    c = cluster("a", "b", resources=["r"])
    pause(c, "r")

    assert c.phase("r") is Phase.RELEASING
    c.release("r")
    assert c.phase("r") is Phase.SUSPENDED
    assert c.settle() == []


def test_waiting_resource_is_suspended_without_blocking_the_queue() -> None:
    """It has no holder that would have to close it."""
    c = cluster(resources=["r", "s"])
    pause(c, "r")
    c.join("a")

    assert c.phase("r") is Phase.SUSPENDED
    assert c.held() == {"s": "a"}


def test_a_resumed_resource_is_held_again() -> None:
    """Under a new token."""
    c = cluster("a", resources=["r"])
    old = c.token("r")
    pause(c, "r")
    c.release("r")

    assert c.do(ResumeResources(("r",))) == Done(updated=1)
    assert c.phase("r") is Phase.HELD
    assert c.token("r") > old


def test_resume_before_the_release_completes_causes_one_release() -> None:
    """Only the holder can take back a release."""
    c = cluster("a", resources=["r"])
    old = c.token("r")
    pause(c, "r")
    c.do(ResumeResources(("r",)))

    assert c.phase("r") is Phase.RELEASING
    c.release("r")
    assert c.token("r") > old


def test_a_pause_outlives_the_death_of_the_holder_and_a_new_definition() -> None:
    """Only resuming ends it."""
    c = cluster("a", "b", resources=["r"])
    pause(c, "r")
    c.expire(c.holder("r"))
    assert c.phase("r") is Phase.SUSPENDED

    c.apply(add("r", url="other"))
    assert c.phase("r") is Phase.SUSPENDED
    suspended = c.record("r").suspension
    assert suspended is not None
    assert (suspended.cause, suspended.reason) == (SuspensionCause.PAUSED, "maintenance")


def test_a_target_is_released_too() -> None:
    """With overlap, both holder and target release it."""
    c = cluster("a", resources=["r", "s", "t"], overlap=True)
    c.join("b")
    moving = next(name for name in ("r", "s", "t") if c.phase(name) is Phase.OPENING)
    pause(c, moving)

    assert c.settle()[:2] == [moving, moving]
    assert c.phase(moving) is Phase.SUSPENDED


def test_a_resource_that_is_removed_and_added_again_is_not_paused() -> None:
    """It is another resource of the same name."""
    c = cluster("a", resources=["r"])
    pause(c, "r")
    c.do(RemoveResources(("r",)))
    c.apply(add("r"))
    c.settle()

    assert c.phase("r") is Phase.HELD


def test_a_paused_resource_can_be_removed() -> None:
    """It is gone at once, since it has no holder."""
    c = cluster("a", resources=["r"])
    pause(c, "r")
    c.release("r")
    c.do(RemoveResources(("r",)))

    assert "r" not in c.state.records


def test_pause_and_resume_report_missing_resources() -> None:
    """The existing resources are still processed."""
    c = cluster("a", resources=["r"])

    assert c.do(PauseResources(("r", "x", "r"))) == Done(updated=1, missing=("x",))
    assert c.do(PauseResources(("r",))) == Done()
    assert c.do(ResumeResources(("r", "x"))) == Done(updated=1, missing=("x",))


def test_paused_resources_do_not_count_as_load() -> None:
    """A paused resource counts for no node. When it is resumed, it goes to the least loaded one."""
    c = cluster("a", "b", resources=numbered(10))
    mine = [name for name, holder in c.held().items() if holder == "a"]
    pause(c, *mine)
    c.settle()
    assert c.counts() in ([3, 2], [2, 3])

    c.do(ResumeResources(tuple(mine)))
    c.settle()
    assert c.counts() == [5, 5]


# --- giving up -------------------------------------------------------------------------------------------------------


def test_another_node_tries_a_resource_that_one_gave_up() -> None:
    """Even if that unbalances the load."""
    c = cluster("a", "b", "c", resources=["r"])
    tried = []
    for _ in range(3):
        tried.append(c.holder("r"))
        c.give_up("r")
        c.release("r")

    assert sorted(tried) == ["a", "b", "c"]


def test_a_resource_that_every_node_gave_up_is_quarantined_with_its_reason() -> None:
    """It does not keep bouncing between nodes."""
    c = cluster("a", "b", resources=["r"])
    quarantine(c, "r")

    assert c.phase("r") is Phase.SUSPENDED
    suspended = c.record("r").suspension
    assert suspended is not None
    assert (suspended.cause, suspended.reason, suspended.duration_ms) == (
        SuspensionCause.QUARANTINED,
        "refused",
        60_000,
    )
    assert c.settle() == []


def test_ending_a_quarantine_must_identify_it() -> None:
    """A delayed command must not end a later quarantine."""
    c = cluster("a", resources=["r"])
    first = quarantine(c, "r")
    assert c.do(EndQuarantine("r", first)) == Done()
    assert c.phase("r") is Phase.HELD
    second = quarantine(c, "r")

    assert second != first
    rejected = c.do(EndQuarantine("r", first))
    assert isinstance(rejected, Rejected)
    assert rejected.reason is Reason.STALE
    assert c.phase("r") is Phase.SUSPENDED


def test_one_failure_after_a_quarantine_restarts_it() -> None:
    """The nodes that gave it up before do not try again."""
    c = cluster("a", "b", "c", resources=["r"])
    c.do(EndQuarantine("r", quarantine(c, "r")))

    c.give_up("r")
    assert "r" in c.state.quarantined


def test_failures_are_cleared_once_a_resource_is_stable() -> None:
    """Its next failure counts as the first."""
    c = cluster("a", "b", resources=["r"])
    c.do(EndQuarantine("r", quarantine(c, "r")))
    prove(c, "r")

    c.give_up("r")
    assert "r" not in c.state.quarantined
    c.release("r")
    assert c.phase("r") is Phase.HELD


def test_a_new_definition_or_a_resume_ends_a_quarantine_and_forgets_the_failures() -> None:
    """The cause may have been repaired."""
    for mend in (AddResources((define("r", "mended"),)), ResumeResources(("r",))):
        c = cluster("a", "b", resources=["r"])
        quarantine(c, "r")
        c.do(mend)

        assert c.phase("r") is Phase.HELD
        assert c.assignment("r").failed == ()
        assert "r" not in c.state.quarantined


def test_a_new_process_of_a_node_that_gave_up_counts_as_another() -> None:
    """The restart may have fixed the cause."""
    c = cluster("a", "b", resources=["r"])
    first = c.holder("r")
    c.give_up("r")
    c.release("r")
    c.restart(first)

    c.give_up("r")
    assert "r" not in c.state.quarantined
    c.release("r")
    assert c.holder("r") == first


def test_failures_of_ended_processes_are_forgotten() -> None:
    """Otherwise repeated restarts during a third-party outage would grow the list without bound."""
    c = cluster("a", "b", resources=["r"])
    for _ in range(10):
        c.give_up("r")
        c.release("r")
        c.restart("a")
        c.restart("b")
        c.settle()
        c.do(ResumeResources(("r",))) if "r" in c.state.quarantined else None

    assert len(c.assignment("r").failed) <= 2


def test_only_the_current_holder_can_give_up_a_resource() -> None:
    """A resource that is being released is not given up."""
    c = cluster("a", "b", resources=["r"])
    c.drain(c.holder("r"))
    before = c.digest

    c.give_up("r")
    assert c.digest == before


def test_last_remaining_node_retries_a_resource_it_gave_up() -> None:
    """A resource is not left without a holder while a node can still try it."""
    c = cluster("a", "b", resources=["r"])
    left = c.holder("r")
    c.give_up("r")
    other = "b" if left == "a" else "a"
    c.expire(other)
    c.release("r")

    assert c.holder("r") == left


def test_node_without_a_lease_cannot_give_up() -> None:
    c = cluster("a", "b", resources=["r"])
    former = c.claim("r")
    c.expire(former.node)

    outcome = c.apply(GiveUp(former.node, former.incarnation, (Failure("r", 0, former.token, "down"),), 60_000))

    assert rejected(outcome) is Reason.EXPIRED


@pytest.mark.parametrize(("protocol", "remembered"), [(5, 1), (6, 0)])
def test_pause_forgets_who_gave_up_since_protocol_6(protocol: int, remembered: int) -> None:
    c = timed_cluster(resources=1, protocol=protocol)
    c.give_up("r0000")
    c.settle()

    pause(c, "r0000")

    assert len(c.assignment("r0000").failed) == remembered


@pytest.mark.parametrize(("protocol", "nodes"), [(5, ["b", "a"]), (6, ["a", "b", "a"])])
def test_node_that_gave_up_first_stays_first_since_protocol_6(protocol: int, nodes: list[str]) -> None:
    """Rebalancing counts the resource on that node."""
    c = timed_cluster(2, resources=1, protocol=protocol)
    c.do(EndQuarantine("r0000", quarantine(c, "r0000")))
    assert ([node for node, _ in c.assignment("r0000").failed], c.holder("r0000")) == (["a", "b"], "a")

    c.give_up("r0000")

    assert [node for node, _ in c.assignment("r0000").failed] == nodes


# --- code that blocks the event loop ---------------------------------------------------------------------------------

MINUTE_MS = 60_000


def blame(c: Cluster, minute: int) -> Blame:
    return Blame("r0000", c.token("r0000"), "order", 1_800_000_000_000 + minute * MINUTE_MS)


def blamed_twice(protocol: int = PROTOCOL) -> Cluster:
    c = timed_cluster(resources=1, protocol=protocol)
    c.do(blame(c, 0))
    c.do(blame(c, 1))
    c.release("r0000")
    return c


def test_second_lost_lease_within_an_hour_quarantines_the_resource() -> None:
    """Also if the blame arrives after its node has expired, and the resource has moved."""
    c = timed_cluster(resources=1)
    c.do(blame(c, 0))
    second = blame(c, 60)
    c.expire(c.holder("r0000"))
    assert c.phase("r0000") is Phase.HELD

    assert c.do(second) == Done()

    assert c.phase("r0000") is Phase.RELEASING
    assert c.state.suspension_reason("r0000") == "order blocked the event loop, which cost a node its lease 2 times"
    assert through_bytes(c.state).is_blamed("r0000")
    assert through_bytes(c.state).digest == c.digest


def test_blame_for_a_deleted_resource_is_rejected() -> None:
    c = timed_cluster(resources=1)
    late = blame(c, 0)
    c.apply(RemoveResources(("r0000",)))
    c.settle()

    assert rejected(c.apply(late)) is Reason.STALE


def test_late_blame_does_not_prolong_the_quarantine() -> None:
    c = timed_cluster(resources=1)
    first, second, third = (blame(c, minute) for minute in range(3))
    c.do(first)
    c.do(second)

    assert rejected(c.apply(third)) is Reason.STALE


@pytest.mark.parametrize(
    ("protocol", "expected"),
    [
        (7, [10, 20, 40, 80, 160, 320, 640, 1280, 1440, 1440, 1440]),
        (8, [1, 10, 20, 40, 80, 160, 320, 640, 1280, 1440, 1440]),
    ],
)
def test_quarantine_grows_up_to_a_day_and_is_forgotten_after_a_quiet_hour(protocol: int, expected: list[int]) -> None:
    c, minute, minutes = blamed_twice(protocol), 1, []

    for quiet in [60] * 10 + [61]:
        suspension = c.record("r0000").suspension
        minutes.append(suspension.duration_ms // MINUTE_MS)
        c.do(EndQuarantine("r0000", suspension.number))
        minute += minutes[-1] + quiet
        c.do(blame(c, minute))
        if c.state.quarantined:
            c.release("r0000")

    assert minutes == expected
    assert c.phase("r0000") is Phase.HELD


@pytest.mark.parametrize(
    ("protocol", "is_releasing", "rows"), [(7, False, 1), (7, True, 0), (8, False, 1), (8, True, 1)]
)
def test_history_records_the_quarantine_once(protocol: int, is_releasing: bool, rows: int) -> None:
    c = timed_cluster(resources=1, protocol=protocol)
    c.do(blame(c, 0))
    if is_releasing:
        pause(c, "r0000")
        c.do(ResumeResources(("r0000",)))

    c.do(blame(c, 1))
    c.release("r0000")

    assert c.phase("r0000") is Phase.SUSPENDED
    assert sum("blocked the event loop" in row.detail for row in c.state.history.of("r0000")) == rows


@pytest.mark.parametrize(
    ("command", "counts_on"), [(ResumeResources(("r0000",)), True), (add("r0000", url="x"), False)]
)
def test_resume_and_a_new_definition_end_the_quarantine(command: ResumeResources, counts_on: bool) -> None:
    c = blamed_twice()

    c.do(command)

    assert (c.phase("r0000"), c.state.is_blamed("r0000")) == (Phase.HELD, False)
    c.do(blame(c, 2))
    assert c.state.is_blamed("r0000") is counts_on


def test_first_blame_is_part_of_the_digest() -> None:
    c = timed_cluster(resources=1)
    before = c.digest

    c.do(blame(c, 0))

    assert c.digest != before


def test_repeated_blame_counts_once() -> None:
    c = timed_cluster(resources=1)

    assert [rejected(c.apply(blame(c, 0))) for _ in range(2)] == [None, Reason.STALE]
    assert not c.state.quarantined


@pytest.mark.parametrize("command", [add("r0000", url="x"), RemoveResources(("r0000",))])
def test_blame_of_an_old_definition_is_rejected(command: AddResources) -> None:
    c = timed_cluster(resources=1)
    late = blame(c, 0)
    c.do(command)

    assert rejected(c.apply(late)) is Reason.STALE


def test_blame_does_not_replace_a_pause() -> None:
    c = timed_cluster(resources=1)
    c.do(blame(c, 0))
    pause(c, "r0000")

    c.do(blame(c, 1))

    assert c.record("r0000").suspension.cause is SuspensionCause.PAUSED


def test_blame_needs_protocol_7() -> None:
    c = timed_cluster(resources=1, protocol=6)

    assert rejected(c.apply(blame(c, 0))) is Reason.UNSUPPORTED
