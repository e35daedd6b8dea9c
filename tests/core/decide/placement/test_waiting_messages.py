"""Rebalancing skips a resource whose holder has messages that a move would lose."""

from pydrm.core.commands.handles import HandleReport, Report
from pydrm.core.commands.resources import Move
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.invariants import check
from pydrm.core.machine import Outcome
from pydrm.core.state.records.assignments import Condition
from pydrm.manager.views.rows import node_rows
from tests.core.build import numbered, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster

FEEDS = numbered(4)


def report(machine: TimedCluster, *resources: str, waits: bool = True, condition=Condition.OPEN) -> Outcome:
    """Let node a report whether these resources have waiting messages."""
    reports = (HandleReport(id, 0, machine.token(id), condition, has_waiting_messages=waits) for id in resources)
    return machine.apply(Report("a", machine.incarnation("a"), tuple(reports)))


def rebalance_with_b(machine: TimedCluster) -> list[str]:
    """Start node b, rebalance, and return what it holds."""
    machine.start("b")
    machine.even()
    return [id for id, node in sorted(machine.held().items()) if node == "b"]


def test_other_resources_move_instead():
    machine = timed_cluster(1, resources=4)
    report(machine, *FEEDS[2:])

    assert rebalance_with_b(machine) == FEEDS[:2]


def test_load_evens_out_once_the_messages_are_gone():
    machine = timed_cluster(1, resources=4)
    report(machine, *FEEDS)
    assert (rebalance_with_b(machine), unfinished(machine.state)) == ([], False)

    report(machine, *FEEDS, waits=False)
    machine.settle()

    assert machine.loads() == {"a": 2, "b": 2}


def test_status_says_why_a_node_has_less():
    machine = timed_cluster(1, resources=4)
    report(machine, *FEEDS, condition=Condition.RETRYING)
    rebalance_with_b(machine)

    details = {row["node"]: row["detail"] for row in node_rows(machine.state, ()) if row["detail"]}

    assert details == {"b": "awaits rebalancing, which skips feeds until their failing callbacks have caught up"}


def test_repeated_report_changes_nothing():
    machine = timed_cluster(1, resources=4)
    report(machine, *FEEDS)

    assert report(machine, *FEEDS).changes == ()


def test_report_of_another_node_is_ignored():
    machine = timed_cluster(2, resources=4)
    elsewhere = [id for id, node in machine.held().items() if node == "b"]

    assert report(machine, *elsewhere).changes == ()


def test_operator_can_still_move_it_and_the_next_holder_is_not_marked():
    machine = timed_cluster(2, resources=1)
    report(machine, FEEDS[0])

    machine.do(Move(FEEDS[0], "b"))
    machine.settle()

    assert (machine.holder(FEEDS[0]), machine.claim(FEEDS[0]).has_waiting_messages) == ("b", False)


def test_stopping_node_still_hands_it_over():
    machine = timed_cluster(2, resources=1)
    report(machine, FEEDS[0])

    machine.drain("a")
    machine.settle()

    assert machine.holder(FEEDS[0]) == "b"


def test_mark_is_in_the_digest_and_in_a_snapshot():
    machine = timed_cluster(1, resources=4)
    report(machine, FEEDS[0], waits=False)
    before = machine.digest
    report(machine, FEEDS[0])

    restored = through_bytes(machine.state)

    assert before != machine.digest == restored.digest
    assert (restored.holder_of(FEEDS[0]).has_waiting_messages, check(restored)) == (True, [])


def test_mark_is_ignored_under_protocol_9():
    machine = timed_cluster(1, resources=4, protocol=9)
    report(machine, *FEEDS, waits=False)

    assert report(machine, *FEEDS).changes == ()
    assert rebalance_with_b(machine) == FEEDS[2:]
