"""The state as plain values."""

import pytest
from msgspec.structs import replace

from pydrm.core.codec import definition_of
from pydrm.core.commands.handles import HandleRef, HandleReport, Report
from pydrm.core.commands.nodes import Cordon, Describe
from pydrm.core.commands.resources import AddResources, EndQuarantine, PauseResources
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.responses import Done
from pydrm.core.state.state import State
from pydrm.manager.views.rows import (
    AssignmentView,
    assignment_views,
    node_rows,
    recovery_problem,
    resource_counts,
    resource_rows,
)
from tests.core.build import add, cluster, remove
from tests.core.timed_cluster import timed_cluster
from tests.manager.views.reports import reported


def test_a_held_resource_shows_as_its_holder_reports_it() -> None:
    built = cluster("a", resources=["r1"])
    token = built.token("r1")
    assert assignment_views(built.state) == [AssignmentView("r1", 0, "opening", "a", token)]

    for condition in (Condition.OPEN, Condition.RETRYING, Condition.FAILED):
        reported(built, "r1", condition)

        assert assignment_views(built.state) == [AssignmentView("r1", 0, condition.value, "a", token)]


def test_a_resource_without_a_holder_shows_as_waiting() -> None:
    built = cluster(resources=["r1"])

    assert assignment_views(built.state) == [AssignmentView("r1", 0, "waiting", None, None)]


def test_a_moving_resource_shows_as_releasing_or_removing_unless_its_holder_is_stuck() -> None:
    built = cluster("a", "b", resources=["moves", "goes"])
    reported(built, "moves", Condition.OPEN)
    built.drain(built.holder("moves"))
    built.apply(remove("goes"))
    assert [view.state for view in assignment_views(built.state)] == ["releasing", "removing"]

    reported(built, "moves", Condition.STUCK)

    assert [view.state for view in assignment_views(built.state)] == ["stuck", "removing"]


def test_views_of_some_keys_keep_their_order_and_leave_out_missing_ones() -> None:
    built = cluster("a", resources=["r1", "r2"])

    views = assignment_views(built.state, [("r2", 0), ("none", 0), ("r1", 0)])

    assert [view.resource for view in views] == ["r2", "r1"]


def test_rows_are_sorted_by_id() -> None:
    built = cluster("a", resources=["r2", "r1"])

    rows = resource_rows(built.state)

    opening = {"kind": "websocket", "state": "opening", "holder": "a", "detail": "", "next_try": None, "source": None}
    opening |= {"failing_since": None, "origin": None, "origin_since": None, "cause": ""}
    assert rows == [
        {"id": "r1", "token": built.token("r1"), **opening},
        {"id": "r2", "token": built.token("r2"), **opening},
    ]


def test_a_row_names_the_source_of_the_resource() -> None:
    """Until the app adds the resource itself."""
    built = cluster("a")
    built.apply(AddResources((Definition("list", "source.file", b""),)))
    brought = AddResources((Definition("r1", "websocket", b""),), source=HandleRef("list", 0, built.token("list")))
    assert built.do(brought).created == 1
    assert {row["id"]: row["source"] for row in resource_rows(built.state)} == {"list": None, "r1": "list"}

    built.apply(AddResources((Definition("r1", "websocket", b""),)))
    assert {row["id"]: row["source"] for row in resource_rows(built.state)} == {"list": None, "r1": None}


def test_each_resource_counts_as_held_unheld_moving_or_suspended() -> None:
    built = cluster("a", "b", resources=["r1", "r2", "r3"])
    built.apply(remove("r1"))
    assert resource_counts(built.state) == {
        "total": 3,
        "held": 2,
        "open": 0,
        "failing": 0,
        "unheld": 0,
        "moving": 1,
        "parked": 0,
    }

    built = cluster(resources=["r1"])
    assert resource_counts(built.state) == {
        "total": 1,
        "held": 0,
        "open": 0,
        "failing": 0,
        "unheld": 1,
        "moving": 0,
        "parked": 0,
    }


def test_nodes_are_sorted_by_name_with_voters_that_never_joined() -> None:
    built = cluster("b", "a", resources=["r1"])
    built.expire("b")

    assert node_rows(built.state, ["a", "b", "c"]) == [
        {"node": "a", "state": "alive", "votes": True, "incarnation": 2, "held": 1, "cordon": "", "detail": ""},
        {"node": "b", "state": "left", "votes": True, "incarnation": 1, "held": 0, "cordon": "", "detail": ""},
        {"node": "c", "state": "absent", "votes": True, "incarnation": 0, "held": 0, "cordon": "", "detail": ""},
    ]


def test_a_node_without_its_share_says_why() -> None:
    built = timed_cluster(resources=9)
    for _ in range(3):
        built.start("c")
    built.restart("b")

    details = {row["node"]: row["detail"] for row in node_rows(built.state, "abc") if row["node"] in "abc"}

    assert details == {
        "a": "",
        "b": "awaits rebalancing, which starts when no node has joined for a while, or with: pydrm balance",
        "c": "went down 3 times in ten minutes without handing over, and is skipped for a while",
    }


def test_a_node_that_can_hold_nothing_says_what_it_lacks() -> None:
    """Its app has a typing error in the name of a callback, or is older than the others."""
    built = timed_cluster(3)
    for name, callbacks in (("a", ("trades",)), ("b", ("trades",)), ("c", ("tardes",))):
        assert isinstance(built.do(Describe(name, built.incarnation(name), ("websocket",), callbacks)), Done)
    assert {row["detail"] for row in node_rows(built.state, "abc")} == {""}
    built.apply(AddResources((definition_of(Resource("r", kind="websocket", on_message="trades")),)))

    details = {row["node"]: row["detail"] for row in node_rows(built.state, "abc") if row["detail"]}

    assert details == {"c": "can hold none of the resources: it has no callback 'trades'"}


def test_a_recovery_is_a_problem_until_a_leader_has_led_for_long_enough() -> None:
    """Without a leader it does not end."""
    built = cluster("a", resources=["r1"])
    assert recovery_problem(built.state, "a") == ""
    assert recovery_problem(State(), None) == ""

    assert built.state.settings is not None
    built.state.settings = replace(built.state.settings, recovering=True)

    assert "until a has led for 2 s" in recovery_problem(built.state, "a")
    assert "until a leader has led for 2 s" in recovery_problem(built.state, None)


def test_a_suspended_resource_shows_the_reason() -> None:
    built = cluster("a", resources=["paused", "refused"])
    built.apply(PauseResources(("paused",), "moving timed_cluster"))
    built.release("paused")
    built.give_up("refused", "HTTP status 500")
    built.release("refused")

    assert assignment_views(built.state) == [
        AssignmentView("paused", 0, "paused", None, None, "moving timed_cluster"),
        AssignmentView("refused", 0, "quarantined", None, None, "HTTP status 500"),
    ]
    assert resource_counts(built.state) == {
        "total": 2,
        "held": 0,
        "open": 0,
        "failing": 0,
        "unheld": 0,
        "moving": 0,
        "parked": 2,
    }


def test_a_quarantined_resource_shows_when_its_latest_quarantine_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    built = timed_cluster(1)
    built.apply(add("r"))
    for wall_ms in (1_700_000_000_000, 1_700_000_100_000):
        monkeypatch.setattr(State, "wall_ms", wall_ms)
        built.give_up("r", quarantine_ms=60_000)
        built.release("r")

        [view] = assignment_views(built.state)
        assert (view.state, view.next_try) == ("quarantined", wall_ms / 1000 + 60)
        built.apply(EndQuarantine("r", built.state.quarantined["r"]))


def test_a_retried_resource_shows_the_error_and_the_next_try() -> None:
    built = cluster("a", resources=["r1"])
    claim = built.claim("r1")
    report = HandleReport("r1", 0, claim.token, Condition.RETRYING, "refused", next_try_ms=1_700_000_000_500)
    built.apply(Report("a", claim.incarnation, (report,)))

    [view] = assignment_views(built.state)
    assert (view.state, view.detail, view.next_try) == ("retrying", "refused", 1_700_000_000.5)


def test_resources_of_a_node_without_a_lease_are_not_open() -> None:
    """The state is older than the end of the lease."""
    for condition in (Condition.OPEN, Condition.RETRYING):
        built = cluster("a", resources=["r1"])
        reported(built, "r1", condition)

        [row] = resource_rows(built.state, fenced="a")
        assert (row["state"], row["detail"]) == (
            "closed",
            "a has lost its lease, and closed it; ask another node for the current holder",
        )
        assert [row["state"] for row in resource_rows(built.state, fenced="b")] == ["unknown"]
        assert resource_counts(built.state, fenced="b")["open"] == 0
        counts = resource_counts(built.state, fenced="a")
        assert (counts["held"], counts["open"], counts["failing"]) == (1, 0, 0)


def test_node_is_only_called_drained_once_it_is_empty():
    machine = timed_cluster(1, resources=1)
    machine.do(Cordon("a", drains=True))
    assert node_rows(machine.state, ["a"])[0]["detail"].startswith("not empty, and being drained")

    machine.start("b")
    machine.settle()

    assert node_rows(machine.state, ["a"])[0]["detail"].startswith("drained")
