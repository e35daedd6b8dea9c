"""A limit of connections for each node: third parties such as exchanges count them by address."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pydrm.core.codec import definition_of
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.nodes import Cordon
from pydrm.core.commands.resources import AddResources
from pydrm.core.decide.placement.rebalance_delay import passed_over
from pydrm.core.decide.placement.stop_plan import goes_on
from pydrm.core.state.answers import Done
from pydrm.core.state.records.resource import Resource
from pydrm.core.tables.queue import Queue
from tests.core.build import add, numbered, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster


def limited(nodes: int, per_node: int) -> TimedCluster:
    built = timed_cluster(nodes)
    assert built.do(SetBudget("g", connections_per_node=per_node)) == Done(updated=1)
    return built


def at(built: TimedCluster, ids: list[str]) -> list[int]:
    """How many of *ids* each node has."""
    held = [built.holder(id) for id in ids]
    return [held.count(name) for name in "abc"]


def test_a_resource_goes_to_a_node_with_room_though_another_has_less_load():
    built = limited(2, per_node=1)
    built.apply(add("r1", group="g"))
    built.apply(add(*numbered(5, "x")))
    assert built.holder("r1") == "a"
    built.apply(add("y", weight=9))

    built.apply(add("r2", group="g"))

    assert built.holder("r2") == "b"


def test_a_node_gets_no_more_permits_than_each_may_have():
    built = limited(1, per_node=2)
    built.apply(add("r1", "r2", "r3", group="g"))

    assert built.take("r1", "r2", "r3", group="g") == ["r1", "r2"]
    assert built.permits("g") == 2
    assert built.holder("r3") == "a", "no other node could take it"


def test_what_finds_no_room_goes_to_a_node_that_has_some():
    built = limited(1, per_node=2)
    built.apply(add("r1", "r2", "r3", group="g"))
    for id in ("r1", "r2"):
        built.take(id, group="g")
    built.start("b")

    built.take("r3", group="g")
    built.settle()

    assert built.holder("r3") == "b"
    assert built.take("r3", group="g") == ["r3"]


def test_evening_out_fills_no_node_beyond_its_limit():
    built = limited(3, per_node=2)
    ids = numbered(6)
    built.apply(add(*ids, group="g"))
    built.apply(add("heavy", weight=20))
    built.settle()

    assert at(built, ids) == [2, 2, 2]


def test_what_is_to_be_apart_does_not_go_to_and_fro_if_the_other_node_is_full():
    """It left its node for the sake of `apart`, and came back because only that node had room: again and again."""
    built = limited(1, per_node=2)
    pair = [Resource(id, kind="websocket", url="ws://x", apart="x") for id in ("r1", "r2")]
    built.apply(AddResources(tuple(definition_of(resource, group="g") for resource in pair)))
    built.start("b")
    built.apply(add("y1", "y2", group="g"))

    built.even()

    assert built.held() == {"r1": "a", "r2": "a", "y1": "b", "y2": "b"}


def test_a_node_that_is_passed_over_gets_what_the_others_have_no_room_for():
    """Otherwise the resource would go to and fro between the full nodes, each of which sends it to that one."""
    built = limited(3, per_node=1)
    for _ in range(3):
        built.crash("c")
        built.start("c")
    assert passed_over(built.state) == ("c",)

    built.apply(add("r1", "r2", "r3", group="g"))

    assert built.held() == {"r1": "a", "r2": "b", "r3": "c"}


def test_what_no_other_node_has_room_for_is_not_looked_through_after_each_command(monkeypatch: pytest.MonkeyPatch):
    built = limited(3, per_node=20)
    built.apply(add(*numbered(60), group="g"))
    looked_at: list[str] = []
    newest_first = Queue.newest_first

    def counted(queue: Queue[str]) -> Iterator[str]:
        for item in newest_first(queue):
            looked_at.append(item)
            yield item

    monkeypatch.setattr(Queue, "newest_first", counted)

    built.do(Cordon("c", drains=True))

    assert built.loads() == {"a": 20, "b": 20, "c": 20}
    assert looked_at == []
    assert not goes_on(built.state, "c")
    built.do(SetBudget("g", connections_per_node=25))
    built.settle()
    assert built.loads() == {"a": 25, "b": 25, "c": 10}


def test_the_limit_is_in_a_snapshot_and_ends_with_the_budget():
    built = limited(1, per_node=2)
    restored = through_bytes(built.state)
    assert (restored.per_node, restored.digest) == ({"g": 2}, built.digest)

    built.do(SetBudget("g"))

    assert built.state.per_node == {}


def test_before_protocol_2_it_is_passed_over_as_older_nodes_do():
    built = timed_cluster(1, protocol=1)

    assert built.do(SetBudget("g", connections=5, connections_per_node=2)) == Done(updated=1)

    assert built.state.per_node == {}
    assert built.state.budgets["g"].connections == 5
