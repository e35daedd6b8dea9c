"""Stop plans: what a node would hand over, whether stopping is safe, and what remains on a drained node."""

import asyncio
import threading
from collections import Counter

import pytest

from pydrm import ResourceManager
from pydrm.core.commands.nodes import Cordon
from pydrm.core.commands.resources import Move
from pydrm.core.decide.placement.stop_plan import drain_continues
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.state.state import State
from pydrm.engine import EngineStatus
from pydrm.errors import ClusterRefused
from pydrm.manager.views.plan import left_at, plan_of
from pydrm.manager.views.quorum import Quorum
from pydrm.results import LeftRow, Plan
from tests.core.build import add
from tests.core.decide.capabilities import add as add_with_fields
from tests.core.decide.capabilities import describe
from tests.core.timed_cluster import TimedCluster, timed_cluster
from tests.support.waiting import until

VOTERS = ["a", "b", "c"]


def planned(built: TimedCluster, node: str = "b", voters: list[str] | None = None) -> Plan:
    status = EngineStatus(has_majority=True, linked=tuple(built.state.nodes), voters=tuple(voters or VOTERS))
    return plan_of(built.state, node, Quorum.seen_by("a", built.state, status))


@pytest.mark.parametrize(("nodes", "resources"), [(3, 90), (3, 100), (5, 77)])
@pytest.mark.parametrize("way", ["stop", "drain"])
def test_the_real_move_does_what_the_plan_says(nodes: int, resources: int, way: str):
    built = timed_cluster(nodes, resources=resources)
    built.apply(add("o1", "o2", "o3", "o4", overlap=True))
    built.settle()
    plan = planned(built)
    before = built.held()

    built.drain("b") if way == "stop" else built.apply(Cordon("b", drains=True))
    built.settle()

    after = built.held()
    moved = sorted(id for id in before if after[id] != before[id])
    assert plan["ids"] == moved
    assert plan["to"] == dict(sorted(Counter(after[id] for id in moved).items()))
    assert plan["is_safe"]


def test_stop_is_unsafe_without_quorum():
    built = timed_cluster(resources=9)
    assert planned(built, "w1" if "w1" in built.state.nodes else "a")["is_safe"]
    built.crash("c")
    built.settle()

    plan = planned(built)

    assert plan["problems"] == ["quorum would be lost: 2 of 3 voters must be running, and c is down"]
    assert planned(built, "b", ["a"])["is_safe"]


def test_stop_is_unsafe_while_another_voter_stops():
    built = timed_cluster(resources=9)
    built.drain("c")

    assert planned(built)["problems"] == ["quorum would be lost: 2 of 3 voters must be running, and c is stopping"]


def test_stop_is_unsafe_if_a_resource_has_no_other_eligible_node():
    built = timed_cluster(2, resources=4)
    stuck = next(id for id, node in built.held().items() if node == "a")
    built.force(stuck)

    plan = planned(built, "b", ["a"])

    assert plan["unheld"] == [stuck]
    reason = "(a: it was taken from there by force, and may still be open)"
    assert plan["problems"] == [f"{stuck} would have no holder: no other node may hold it {reason}"]


def test_resource_stays_on_the_only_node_with_its_label():
    built = timed_cluster(3)
    describe(built, "a", "c", labels={"region": "us"})
    describe(built, "b", labels={"region": "eu"})
    add_with_fields(built, "r1", "r2", requires={"region": "eu"})
    why = "no other node may hold it (a: it has region=us; c: it has region=us)"

    assert planned(built)["problems"] == [f"r1 (and 1 more) would have no holder: {why}"]
    built.apply(Cordon("b", drains=True))
    assert built.settle() == []
    assert not drain_continues(built.state, "b")
    assert left_at(built.state, "b") == [{"id": id, "goes_on": False, "why": why} for id in ("r1", "r2")]


def test_stop_is_unsafe_if_a_cordoned_node_must_take_over():
    built = timed_cluster(2, resources=4)
    built.apply(Cordon("a"))

    assert planned(built, "b", ["a"])["problems"] == ["a is cordoned, and would get 2 of them"]


def test_duration_estimate_follows_the_budgets():
    built = timed_cluster(resources=0)
    built.limit("api.example.com", connects_per_s=2.0, sessions_per_day=40)
    built.apply(add(*(f"r{number}" for number in range(90)), group="api.example.com"))

    plan = planned(built)

    assert plan["seconds"] == 17.5
    assert plan["problems"] == []
    built.limit("api.example.com", connects_per_s=2.0, sessions_per_day=20)
    assert planned(built)["problems"] == [
        "api.example.com allows 20 more connections in these 24 hours, and 30 are needed"
    ]


def test_the_other_nodes_need_room_for_its_connections():
    """A drained node keeps what would have to wait elsewhere."""
    built = timed_cluster(resources=0)
    built.limit("api.example.com", connections_per_node=4)
    built.apply(add(*(f"r{number}" for number in range(9)), group="api.example.com"))

    problem = "api.example.com allows 4 connections at each node, which leaves no room for 1"
    assert planned(built)["problems"] == [problem]
    built.apply(Cordon("b", drains=True))
    built.settle()

    assert built.loads() == {"a": 4, "b": 1, "c": 4}
    [left] = left_at(built.state, "b")
    assert (left["goes_on"], left["why"]) == (
        False,
        "all other nodes are at their connection limit for api.example.com",
    )
    assert "as many connections" in str(built.do(Move(left["id"], "a")))


def test_a_node_that_is_down_hands_over_nothing():
    built = timed_cluster(resources=9)
    built.drain("b")
    built.settle()
    built.resign("b")

    assert (planned(built)["ids"], planned(built)["to"], planned(built)["is_safe"]) == ([], {}, True)
    with pytest.raises(ClusterRefused, match="no node is called x; there are a, b, c"):
        planned(built, "x")


def test_resources_left_on_a_drained_node_are_listed_with_reasons():
    built = timed_cluster(3, resources=9)
    here = [id for id, node in built.held().items() if node == "b"]
    for name in ("a", "c"):
        built.apply(Cordon(name))
    built.apply(Cordon("b", drains=True))
    assert left_at(built.state, "b") == [
        {"id": id, "goes_on": False, "why": "only cordoned nodes could take it"} for id in here
    ]
    built.apply(Cordon("a", drains=False))

    assert left_at(built.state, "x") == []


def test_moving_resource_counts_as_remaining_until_closed():
    built = timed_cluster(3, resources=9)
    here = [id for id, node in built.held().items() if node == "b"]

    built.apply(Cordon("b", drains=True))

    assert left_at(built.state, "b") == [{"id": id, "goes_on": True, "why": "b has not closed it"} for id in here]
    built.settle()
    assert left_at(built.state, "b") == []


def test_drain_scans_for_remaining_resources_off_the_event_loop(monkeypatch: pytest.MonkeyPatch):
    """With very many resources that takes so long that the node would give up its lease."""
    threads: list[threading.Thread] = []

    def look(state: State, node: str) -> list[LeftRow]:
        threads.append(threading.current_thread())
        return left_at(state, node)

    async def scenario() -> None:
        async with ResourceManager(cluster="orders", node="a") as drm:
            await until(lambda: protocol_active(drm._running().engine.state.settings, 2))
            assert await drm.drain("a") == []

    monkeypatch.setattr("pydrm.manager.manager.left_at", look)
    asyncio.run(scenario())

    assert threads != [] and threading.main_thread() not in threads
