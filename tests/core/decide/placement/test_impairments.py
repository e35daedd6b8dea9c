"""A node that cannot open resources receives none that work elsewhere."""

from pydrm.core.commands.handles import Failure, GiveUp, HandleReport, Report
from pydrm.core.commands.nodes import Assess, ForgetNode
from pydrm.core.commands.resources import EndQuarantine
from pydrm.core.decide.suspension import ROUND_S
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.responses import Done, Reason
from tests.core.build import add, begun, rejected, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster


def assess(built: TimedCluster, node: str, reason: str = "", trial: str = "") -> Assess:
    return Assess(node, built.incarnation(node), "r0001", reason, 3, trial)


def give_up_all(built: TimedCluster, node: str) -> None:
    names = [name for name, holder in built.held().items() if holder == node]
    for name in names:
        built.give_up(name)
    built.release(*names)


def with_b_impaired() -> TimedCluster:
    built = timed_cluster(resources=9)
    give_up_all(built, "b")
    assert built.do(assess(built, "b", "no route")) == Done()
    return built


def fail_for(built: TimedCluster, resource: str, seconds: int) -> str:
    """Have the holder give up *resource* after failing for the given time. Return the next holder."""
    claim = built.claim(resource)
    built.do(GiveUp(claim.node, claim.incarnation, (Failure(resource, 0, claim.token, "down", seconds),), 60_000))
    built.settle()
    return built.holder(resource)


def test_impaired_node_gets_no_resources_until_it_reports_healthy() -> None:
    built = timed_cluster(resources=9)

    give_up_all(built, "b")
    for name in built.held():
        claim = built.claim(name)
        built.do(
            Report(claim.node, claim.incarnation, (HandleReport(name, 0, claim.token, Condition.OPEN, proven=True),))
        )
    assert begun(built) == []

    built.do(assess(built, "b"))
    built.settle()
    assert built.counts() == [3, 3, 3]


def test_impairment_is_ignored_under_protocol_2() -> None:
    built = timed_cluster(resources=9, protocol=2)

    give_up_all(built, "b")

    assert begun(built) != []
    assert built.state.impairments == {}
    assert rejected(built.apply(assess(built, "b", "no route"))) is Reason.UNSUPPORTED


def test_an_impaired_node_gets_resources_only_if_no_other_node_is_left() -> None:
    """Also after a restart."""
    built = with_b_impaired()
    built.restart("b")
    built.even()

    built.apply(add("new"))
    built.crash("a")
    assert built.loads() == {"b": 0, "c": 10}

    built.crash("c")
    assert built.loads() == {"b": 10}


def test_trial_moves_one_resource_and_reverts_on_failure() -> None:
    built = with_b_impaired()

    built.do(assess(built, "b", "no route", trial="r0001"))
    assert built.settle() == ["r0001"]
    assert built.holder("r0001") == "b"

    built.give_up("r0001")
    assert built.settle() == ["r0001"]
    assert built.loads()["b"] == 0


def test_an_impaired_node_neither_quarantines_a_resource_nor_gets_it_after_a_quarantine() -> None:
    built = with_b_impaired()
    built.apply(add("new"))
    holders = []

    for _ in range(7):
        holders.append(built.holder("new"))
        built.give_up("new")
        built.settle()
        if "new" in built.state.quarantined:
            holders.append("quarantine")
            built.do(EndQuarantine("new", built.state.quarantined["new"]))

    assert holders[2] == "b"
    assert holders[3] != "quarantine"
    assert sorted(holders[5::2][:2]) == ["a", "c"]
    assert "b" not in holders[3:]


def test_long_failing_resource_stays_on_the_last_node_until_the_next_round() -> None:
    built = timed_cluster()
    built.apply(add("hook"))

    assert [fail_for(built, "hook", 20) for _ in range(4)] == ["b", "c", "c", "c"]
    assert fail_for(built, "hook", ROUND_S) == "a"


def test_an_impairment_is_in_the_snapshot_and_is_forgotten_with_its_node() -> None:
    built = with_b_impaired()
    assert through_bytes(built.state).digest == built.digest

    built.start("worker")
    built.do(assess(built, "worker", "no route"))
    built.resign("worker")
    built.do(ForgetNode("worker", built.incarnation("worker")))

    assert list(built.state.impairments) == ["b"]


def test_trial_is_rejected_if_the_node_cannot_hold_the_resource() -> None:
    built = with_b_impaired()
    built.drain("b")

    assert rejected(built.apply(assess(built, "b", "no route", trial="r0000"))) is Reason.INVALID
