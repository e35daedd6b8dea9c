"""The history: what has happened to each resource, and why."""

from __future__ import annotations

import pytest

from pydrm.core.commands.handles import HandleReport, Report
from pydrm.core.commands.nodes import Renew
from pydrm.core.commands.request import RequestId
from pydrm.core.commands.resources import PauseResources
from pydrm.core.state import history, state
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened, HistoryRow
from pydrm.core.state.records.assignments import Condition
from tests.core.build import LEASE_TTL_MS, Cluster, add, cluster, numbered, remove, through_bytes


@pytest.fixture(autouse=True)
def kept_from_the_beginning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "HISTORY_SINCE", 1)


def told(house: Cluster, resource: str, since: int = 0) -> list[tuple[Happened, Cause, str, str]]:
    """Return the rows of *resource* from number *since* on, in short."""
    rows = [row for row in house.state.history.of(resource) if row.number >= since]
    return [(row.happened, row.cause, row.by, row.node) for row in rows]


def report(house: Cluster, condition: Condition, detail: str = "") -> None:
    """The holder of r reports its handle's condition."""
    claim = house.claim("r")
    house.apply(Report(claim.node, claim.incarnation, (HandleReport("r", 0, claim.token, condition, detail),)))


def test_a_row_for_each_step_of_a_life():
    house = cluster("a")
    asked_at_a = RequestId("a", house.incarnation("a"), 1, 1)

    house.apply(add("r"), asked_at_a)
    report(house, Condition.OPEN)
    report(house, Condition.RETRYING, "refused")
    report(house, Condition.RETRYING, "refused again")
    house.apply(PauseResources(("r",), "maintenance"))
    house.release("r")
    house.apply(remove("r"))

    assert told(house, "r") == [
        (Happened.ADDED, Cause.ADDED, "a", "a"),
        (Happened.OPEN, Cause.REPORTED, "", "a"),
        (Happened.FAILS, Cause.REPORTED, "", "a"),
        (Happened.PARKED, Cause.PARKED, "", "a"),
        (Happened.REMOVED, Cause.REMOVED, "", ""),
    ]
    assert [row.detail for row in house.state.history.of("r")] == ["", "", "refused", "maintenance", ""]


def test_a_row_names_the_node_for_which_a_resource_moves():
    house = cluster("a", resources=numbered(2))

    since = house.state.history.next_number
    house.join("b")
    house.settle()

    [moved] = [name for name in numbered(2) if house.claim(name).node == "b"]
    assert told(house, moved, since)[:2] == [
        (Happened.MOVES, Cause.BALANCED, "b", "a"),
        (Happened.ASSIGNED, Cause.RELEASED, "", "b"),
    ]


def test_what_a_dead_node_had_is_taken_over_in_one_row():
    house = cluster("a", "b", resources=numbered(2))
    [lost] = [name for name in numbered(2) if house.claim(name).node == "b"]

    since = house.state.history.next_number
    house.expire("b")

    assert told(house, lost, since) == [(Happened.ASSIGNED, Cause.EXPIRED, "b", "a")]


def test_the_errors_for_which_a_node_gives_a_resource_up_are_in_the_row_that_says_so():
    house = cluster("a", "b", resources=["r"])
    since = house.state.history.next_number

    house.give_up("r", "HTTP 503\n3 failures: refused, HTTP 503")
    house.release("r")
    house.give_up("r", "no route\n1 failure: no route")

    rows = [row for row in house.state.history.of("r") if row.number >= since]
    assert [(row.happened, row.detail) for row in rows] == [
        (Happened.MOVES, "3 failures: refused, HTTP 503"),
        (Happened.ASSIGNED, ""),
        (Happened.PARKED, "1 failure: no route"),
    ]
    assert house.state.parked_for("r") == "no route"


def test_a_quarantine_is_told_also_if_a_node_that_gave_the_resource_up_is_gone():
    house = cluster("a", "b", resources=["r"])
    house.give_up("r")
    former = house.holder("r")
    house.release("r")
    house.expire(former)

    house.give_up("r")

    assert house.state.history.of("r")[-1].happened is Happened.PARKED


def test_rows_have_the_time_of_most_nodes():
    house = cluster("a", "b", "c")
    for name, wall_ms in [("a", 5_000), ("b", 5_200), ("c", 99_000_000)]:
        node = house.state.nodes[name]
        house.apply(Renew(name, node.incarnation, node.count + 1, LEASE_TTL_MS, wall_ms))

    house.apply(add("r"))

    assert house.state.history.of("r")[0].at_ms == 5_200


def test_the_history_survives_in_snapshots():
    house = cluster("a", resources=["r"])
    house.join("b")

    again = through_bytes(house.state)

    assert again.history.since(0) == house.state.history.since(0) != []
    assert again.digest == house.state.digest


def test_nothing_is_kept_or_written_before_every_node_knows_it(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(state, "HISTORY_SINCE", 2)
    house = cluster("a", "b", resources=["r"])
    house.expire("a")
    house.give_up("r", "refused\nagain")

    assert house.state.history.since(0) == []
    assert house.state.parked_for("r") == "refused\nagain"
    assert house.state.digest == through_bytes(house.state).digest


def test_only_the_newest_rows_are_kept(monkeypatch):
    """Of each resource too, so that one that flaps does not drive out the others."""
    monkeypatch.setattr(history, "ROWS_MAX", 10)
    monkeypatch.setattr(history, "RESOURCE_ROWS_MAX", 3)
    kept = history.History()

    for number in range(1, 31):
        resource = "quiet" if number == 25 else "flapping" if number < 28 else f"r{number}"
        kept.add(HistoryRow(number, 0, resource, Happened.OPEN, Cause.REPORTED))

    assert [row.number for row in kept.of("quiet")] == [25]
    assert [row.number for row in kept.of("flapping")] == [24, 26, 27]
    assert [row.number for row in kept.since(0)] == [24, 25, 26, 27, 28, 29, 30]
    assert kept.since(29) == [*kept.of("r29"), *kept.of("r30")]
