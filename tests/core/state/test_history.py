"""The history: what has happened to each resource, and why."""

import random

import pytest
from msgspec.structs import replace

from pydrm.core.commands.handles import HandleRef, HandleReport, Release, Report, Streak
from pydrm.core.commands.nodes import Renew
from pydrm.core.commands.request import RequestId
from pydrm.core.commands.resources import PauseResources
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.protocol_history import Since
from pydrm.core.state import history
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened, HistoryRow
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.failures import Fault, Origin, Scope
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, cluster, join, numbered, remove, through_bytes
from tests.core.timed_cluster import timed_cluster


@pytest.fixture(autouse=True)
def kept_from_the_beginning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Since, "HISTORY", Since.FIRST_RELEASE)


def told(machine: Cluster, resource: str, since: int = 0) -> list[tuple[Happened, Cause, str, str]]:
    """Return a summary of the rows of *resource* from number *since* on."""
    rows = [row for row in machine.state.history.of(resource) if row.number >= since]
    return [(row.happened, row.cause, row.by, row.node) for row in rows]


def report(machine: Cluster, condition: Condition, detail: str = "") -> None:
    """The holder of r reports its handle's condition."""
    claim = machine.claim("r")
    machine.apply(Report(claim.node, claim.incarnation, (HandleReport("r", 0, claim.token, condition, detail),)))


def test_each_lifecycle_step_adds_a_row():
    machine = cluster("a")
    asked_at_a = RequestId("a", machine.incarnation("a"), 1, 1)

    machine.apply(add("r"), asked_at_a)
    report(machine, Condition.OPEN)
    report(machine, Condition.RETRYING, "refused")
    report(machine, Condition.RETRYING, "refused again")
    machine.apply(PauseResources(("r",), "maintenance"))
    machine.release("r")
    machine.apply(remove("r"))

    assert told(machine, "r") == [
        (Happened.ADDED, Cause.ADDED, "a", "a"),
        (Happened.OPEN, Cause.REPORTED, "", "a"),
        (Happened.FAILS, Cause.REPORTED, "", "a"),
        (Happened.SUSPENDED, Cause.SUSPENDED, "", "a"),
        (Happened.REMOVED, Cause.REMOVED, "", ""),
    ]
    assert [row.detail for row in machine.state.history.of("r")] == ["", "", "refused", "maintenance", ""]


@pytest.mark.parametrize("protocol", [6, 7])
def test_release_records_its_lost_messages_once(protocol: int):
    machine = cluster()
    for voter in VOTERS:
        machine.do(replace(join(voter.name), protocol=protocol))
    machine.do(RaiseProtocol(protocol))
    machine.apply(add("r"))
    claim, since = machine.claim("r"), machine.state.history.next_number
    machine.drain(claim.node)
    release = Release(claim.node, claim.incarnation, (HandleRef("r", 0, claim.token, lost=173),))

    machine.apply(release)
    machine.apply(release)

    rows = [row for row in machine.state.history.of("r") if row.number >= since]
    lost = [Happened.LOST] * (protocol == 7)
    assert [row.happened for row in rows] == [Happened.MOVES, *lost, Happened.ASSIGNED]
    assert all((row.node, row.token, row.detail) == (claim.node, claim.token, "173") for row in rows[1:-1])


def test_row_names_the_target_of_a_move():
    machine = cluster("a", resources=numbered(2))

    since = machine.state.history.next_number
    machine.join("b")
    machine.settle()

    [moved] = [name for name in numbered(2) if machine.claim(name).node == "b"]
    assert told(machine, moved, since)[:2] == [
        (Happened.MOVES, Cause.BALANCED, "b", "a"),
        (Happened.ASSIGNED, Cause.RELEASED, "", "b"),
    ]


def test_takeover_from_a_dead_node_is_one_row():
    machine = cluster("a", "b", resources=numbered(2))
    [lost] = [name for name in numbered(2) if machine.claim(name).node == "b"]

    since = machine.state.history.next_number
    machine.expire("b")

    assert told(machine, lost, since) == [(Happened.ASSIGNED, Cause.EXPIRED, "b", "a")]


def test_give_up_row_includes_the_errors():
    machine = cluster("a", "b", resources=["r"])
    since = machine.state.history.next_number

    machine.give_up("r", "HTTP 503\n3 failures: refused, HTTP 503")
    machine.release("r")
    machine.give_up("r", "no route\n1 failure: no route")

    rows = [row for row in machine.state.history.of("r") if row.number >= since]
    assert [(row.happened, row.detail) for row in rows] == [
        (Happened.MOVES, "3 failures: refused, HTTP 503"),
        (Happened.ASSIGNED, ""),
        (Happened.SUSPENDED, "1 failure: no route"),
    ]
    assert machine.state.suspension_reason("r") == "no route"


def test_quarantine_is_recorded_even_if_a_failing_node_is_gone():
    machine = cluster("a", "b", resources=["r"])
    machine.give_up("r")
    former = machine.holder("r")
    machine.release("r")
    machine.expire(former)

    machine.give_up("r")

    assert machine.state.history.of("r")[-1].happened is Happened.SUSPENDED


def test_rows_have_the_time_of_most_nodes():
    machine = cluster("a", "b", "c")
    for name, wall_ms in [("a", 5_000), ("b", 5_200), ("c", 99_000_000)]:
        node = machine.state.nodes[name]
        machine.apply(Renew(name, node.incarnation, node.count + 1, LEASE_TTL_MS, wall_ms))

    machine.apply(add("r"))

    assert machine.state.history.of("r")[0].at_ms == 5_200


def test_the_history_survives_in_snapshots():
    machine = cluster("a", resources=["r"])
    machine.join("b")

    again = through_bytes(machine.state)

    assert again.history.since(0) == machine.state.history.since(0) != []
    assert again.digest == machine.state.digest


def test_history_is_disabled_until_all_nodes_support_it(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(Since, "HISTORY", 2)
    machine = cluster("a", "b", resources=["r"])
    machine.expire("a")
    machine.give_up("r", "refused\nagain")

    assert machine.state.history.since(0) == []
    assert machine.state.suspension_reason("r") == "refused\nagain"
    assert machine.state.digest == through_bytes(machine.state).digest


def test_only_the_newest_rows_are_kept(monkeypatch):
    """There is a per-resource limit too, so that a flapping resource does not evict the others."""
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


def fair(resources, kept=None):
    """Return a history of protocol 5 with one more row for each of *resources*."""
    kept = kept or history.History()
    kept.is_fair = True
    for resource in resources:
        kept.add(HistoryRow(kept.next_number, 0, resource, Happened.FAILS, Cause.REPORTED))
    return kept


@pytest.mark.parametrize("failing", [2, 15])
def test_failing_resources_do_not_evict_the_rows_of_others(monkeypatch, failing):
    """Whether or not they fill the history."""
    monkeypatch.setattr(history, "ROWS_MAX", 200)

    kept = fair(["quiet"] * 3 + numbered(failing) * 500)

    assert [row.number for row in kept.of("quiet")] == [1, 2, 3]
    assert kept.since(2)[:2] == kept.of("quiet")[1:]
    assert len(kept.rows) == min(200, 3 + failing * history.RESOURCE_ROWS_MAX)


def test_oldest_rows_are_evicted_if_no_resource_has_many(monkeypatch):
    monkeypatch.setattr(history, "ROWS_MAX", 20)

    assert list(fair(numbered(50)).rows) == list(range(31, 51))


@pytest.mark.parametrize("seed", range(5))
def test_restored_history_evicts_the_same_rows(monkeypatch, seed):
    monkeypatch.setattr(history, "ROWS_MAX", 120)
    draw, kept = random.Random(seed), fair([])

    for _ in range(40):
        restored = fair([])
        for row in kept.rows.values():
            restored.add(row)
        names = numbered(draw.choice([2, 8, 200]))
        more = [draw.choice(names) for _ in range(draw.randrange(100))]

        assert fair(more, restored).rows == fair(more, kept).rows


def drop_messages(machine: Cluster, *, recovers: bool = False) -> None:
    claim, dropping = machine.claim("r"), Streak(1000, Fault(Origin.APP), False, 1000, Scope.MESSAGE)
    detail, streak = ("", Streak(worked=True)) if recovers else ("KeyError: 'price'", dropping)
    report = HandleReport("r", 0, claim.token, Condition.OPEN, detail, streak=streak)
    machine.apply(Report(claim.node, claim.incarnation, (report,)))


@pytest.mark.parametrize(("protocol", "details"), [(9, []), (10, ["KeyError: 'price'"])])
def test_open_resource_that_drops_its_messages_is_recorded(protocol: int, details: list[str]):
    machine = timed_cluster(protocol=protocol)
    machine.apply(add("r"))
    report(machine, Condition.OPEN)

    drop_messages(machine)
    drop_messages(machine)

    assert [row.detail for row in machine.state.history.of("r") if row.happened is Happened.UNHANDLED] == details
    assert through_bytes(machine.state).digest == machine.state.digest


def test_resource_that_drops_messages_now_and_then_is_recorded_once_an_hour():
    machine = timed_cluster()
    machine.apply(add("r"))
    report(machine, Condition.OPEN)

    for _ in range(4):
        drop_messages(machine)
        drop_messages(machine, recovers=True)
        machine.wall_ms += history.UNHANDLED_AGAIN_MS // 3
        machine.tell_time()

    assert [row[0] for row in told(machine, "r")] == [Happened.ADDED, Happened.OPEN, *[Happened.UNHANDLED] * 2]
