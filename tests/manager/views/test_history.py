"""Readable explanations of a resource's history, and of why it is not open."""

import asyncio

import pytest

from pydrm import ClusterRefused
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.handles import HandleReport, Report
from pydrm.core.commands.request import RequestId
from pydrm.core.commands.resources import EndQuarantine, PauseResources, ResumeResources
from pydrm.core.decide.budgets import cooldown_name
from pydrm.core.protocol_history import Since
from pydrm.core.state import history
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.responses import Done
from pydrm.manager.views.history import history_of, watch
from pydrm.manager.views.why import LocalFacts, why_of
from pydrm.system.clock import SystemClock
from tests.core.build import Cluster, add, cluster, numbered, remove
from tests.core.timed_cluster import timed_cluster


@pytest.fixture(autouse=True)
def kept_from_the_beginning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Since, "HISTORY", Since.FIRST_RELEASE)


def report(timed_cluster: Cluster, resource: str, condition: Condition, detail: str = "") -> None:
    claim = timed_cluster.claim(resource)
    handle = HandleReport(resource, 0, claim.token, condition, detail)
    timed_cluster.apply(Report(claim.node, claim.incarnation, (handle,)))


def test_a_failover_and_a_deploy_can_be_read():
    timed_cluster = cluster("a", "b", resources=numbered(2))
    [lost] = [name for name in numbered(2) if timed_cluster.claim(name).node == "b"]
    report(timed_cluster, lost, Condition.OPEN)
    timed_cluster.expire("b")
    report(timed_cluster, lost, Condition.RETRYING, "refused with 503")
    timed_cluster.join("c")
    timed_cluster.settle()

    texts = [entry["text"] for entry in history_of(timed_cluster.state, lost)]

    assert texts[:4] == [
        "added and assigned to b",
        "opened on b",
        "assigned to a, because b had not renewed its lease for 2 s",
        "failed on a: refused with 503",
    ]
    moved = [entry["text"] for entry in history_of(timed_cluster.state) if entry["cause"] == "balanced"]
    assert moved == ["moving from a, because c joined the cluster"]


def test_reconnect_by_the_same_holder_is_distinguished_from_the_first_open():
    timed_cluster = cluster("a", resources=["r1"])
    for condition in (Condition.OPEN, Condition.OPENING, Condition.OPEN):
        report(timed_cluster, "r1", condition)

    _, first, second = history_of(timed_cluster.state, "r1")

    assert [first["text"], second["text"]] == ["opened on a", "reopened on a"]
    assert history_of(timed_cluster.state, after=first["number"]) == [second]


def test_reader_resumes_on_another_node_without_gaps_or_duplicates(monkeypatch: pytest.MonkeyPatch):
    timed_cluster = cluster("a", resources=["r1"])
    timed_cluster.apply(remove("r1"))
    timed_cluster.release("r1")
    known = [entry["number"] for entry in history_of(timed_cluster.state)]

    async def read(after: int | None, count: int) -> list[tuple[int, str]]:
        found = []
        async for entry in watch(lambda: timed_cluster.state, None, after=after, clock=SystemClock()):
            found.append((entry["number"], entry["happened"]))
            if len(found) == count:
                break
        return found

    assert [number for number, _ in asyncio.run(read(known[0], len(known) - 1))] == known[1:]
    monkeypatch.setattr(history, "ROWS_MAX", 2)
    timed_cluster.apply(add("r2"))
    timed_cluster.apply(add("r3"))
    newest = timed_cluster.state.history.next_number - 1
    assert asyncio.run(read(1, 3)) == [(newest - 2, "missing"), (newest - 1, "added"), (newest, "added")]


def test_placement_reason_can_age_out_of_the_history(monkeypatch: pytest.MonkeyPatch):
    """As after an upgrade from a version without a history."""
    monkeypatch.setattr(Since, "HISTORY", 2)

    here = why_of(cluster("a", resources=["r"]).state, "r")["here"]

    assert here == "it was assigned before the oldest history entry"


def test_why_explains_an_unopened_resource_and_the_remedy():
    timed_cluster = cluster("a", resources=["r"])
    report(timed_cluster, "r", Condition.OPEN)
    assert why_of(timed_cluster.state, "r")["because"] == ""
    assert why_of(timed_cluster.state, "r")["here"] == "added and assigned to a"

    report(timed_cluster, "r", Condition.RETRYING, "refused with 503")
    assert why_of(timed_cluster.state, "r")["because"] == "it failed on a and will be retried: refused with 503"

    without_lease = why_of(timed_cluster.state, "r", fenced="a")
    assert (without_lease["state"], without_lease["because"]) == (
        "closed",
        "a has lost its lease, and closed it; ask another node for the current holder",
    )

    timed_cluster.apply(PauseResources(("r",), "maintenance"))
    assert (why_of(timed_cluster.state, "r")["because"], why_of(timed_cluster.state, "r")["remedy"]) == (
        "it is paused: maintenance",
        "pydrm resume r",
    )

    timed_cluster.apply(add("سعر الذهب"))
    timed_cluster.apply(PauseResources(("سعر الذهب",)))
    assert why_of(timed_cluster.state, "سعر الذهب")["remedy"] == "pydrm resume 'سعر الذهب'"

    timed_cluster.apply(add("s"))
    timed_cluster.expire("a")
    assert why_of(timed_cluster.state, "s")["remedy"] == "start a node"
    with pytest.raises(ClusterRefused, match="there is no resource 'x'"):
        why_of(timed_cluster.state, "x")


def test_why_gives_a_remedy_for_a_budget_wait():
    built = timed_cluster(1)
    built.apply(add("r1", "r2", group="g"))
    assert built.do(SetBudget("g", connections_per_node=1)) == Done(updated=1)
    assert built.take("r1") == ["r1"]
    full = "g has reached its limit connections_per_node = 1; to raise it: pydrm budgets set g --connections-per-node N"
    assert [why_of(built.state, id)["remedy"] for id in ("r1", "r2")] == ["", full]

    built.start_cooldown("g", 30_000)

    assert (
        why_of(built.state, "r2")["remedy"]
        == "g is rate limited for another 30 s; to retry now: pydrm budgets resume g"
    )


@pytest.mark.parametrize("id", ["r", "r" * 250])
def test_why_finds_the_cooldown_of_one_resource_even_if_its_name_is_truncated(id: str):
    built, name = timed_cluster(1), cooldown_name(id, "api.example.com")
    built.apply(add(id))
    built.start_cooldown(name, 30_000)

    remedy = why_of(built.state, id, local=LocalFacts("api.example.com"))["remedy"]

    assert remedy.startswith(f"{name} is rate limited for another 30 s")


def test_why_says_how_much_of_a_cooldown_is_left():
    built = timed_cluster(6)  # a quorum of the voters' clocks tells the time
    built.apply(add("r", group="g"))
    built.start_cooldown("g", 600_000)

    for _ in range(101):
        built.wall_ms += 1000
        built.tell_time()

    assert why_of(built.state, "r")["remedy"].startswith("g is rate limited for another 500 s;")


@pytest.mark.parametrize("command", [PauseResources(("r",)), remove("r"), add("r", url="wss://new")])
def test_why_names_a_stuck_holder_whatever_began_the_close(command):
    built = cluster("a", resources=["r"])
    built.apply(command)
    report(built, "r", Condition.STUCK, "the handler is still running")

    why = why_of(built.state, "r")

    assert (why["because"], why["remedy"]) == ("a cannot close it: the handler is still running", "stop a")


def test_node_without_a_lease_promises_no_retry_on_another_node():
    built = cluster("a", "b", resources=["r"])
    holder = built.state.holder_of("r")
    report = HandleReport("r", 0, holder.token, Condition.RETRYING, "refused with 503")
    built.apply(Report(holder.node, holder.incarnation, (report,)))

    why = why_of(built.state, "r", fenced="b" if holder.node == "a" else "a")

    assert why["state"] == "unknown"
    assert "may not know whether it is still being retried" in why["because"]


def test_why_gives_the_reason_of_a_move_in_the_past_tense():
    built = cluster("a", "b", resources=["r"])
    report(built, "r", Condition.OPEN)

    built.drain("a")
    built.settle()

    assert why_of(built.state, "r")["here"] == "moved from a, because a was shutting down; assigned to b"


@pytest.mark.parametrize(
    ("has_started", "because"),
    [
        (True, "a is opening it"),
        (False, "a has queued it, and opens others first"),
        (None, "a has queued or is opening it"),
    ],
)
def test_why_tells_queued_from_connecting_as_far_as_it_knows(has_started, because):
    state = cluster("a", resources=["r"]).state

    assert why_of(state, "r", local=LocalFacts(has_started=has_started))["because"] == because


def test_end_of_a_quarantine_is_told_from_a_resume():
    machine = cluster("a", resources=["r1"])
    machine.give_up("r1")
    machine.settle()
    machine.do(EndQuarantine("r1", machine.state.quarantined["r1"]))
    machine.do(PauseResources(("r1",), ""))
    machine.settle()
    machine.do(ResumeResources(("r1",)), RequestId("a", 1, 1, 0))

    texts = [entry["text"] for entry in history_of(machine.state, "r1") if entry["cause"] == "resumed"]

    assert texts == ["assigned to a, because its quarantine ended", "assigned to a, because it was resumed via a"]
