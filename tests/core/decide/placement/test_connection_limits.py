"""Per-node connection limits: third parties such as exchanges count connections by address."""

from collections.abc import Iterator

import pytest

from pydrm.core.codec import definition_of
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.nodes import Cordon
from pydrm.core.commands.resources import AddResources
from pydrm.core.decide.placement import rebalance
from pydrm.core.decide.placement.rebalance_delay import avoided
from pydrm.core.decide.placement.stop_plan import drain_continues
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.responses import Done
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


def test_placement_prefers_free_connection_slots_to_lower_load():
    built = limited(2, per_node=1)
    built.apply(add("r1", group="g"))
    built.apply(add(*numbered(5, "x")))
    assert built.holder("r1") == "a"
    built.apply(add("y", weight=9))

    built.apply(add("r2", group="g"))

    assert built.holder("r2") == "b"


def test_permits_are_capped_by_the_per_node_limit():
    built = limited(1, per_node=2)
    built.apply(add("r1", "r2", "r3", group="g"))

    assert built.take("r1", "r2", "r3", group="g") == ["r1", "r2"]
    assert built.permits("g") == 2
    assert built.holder("r3") == "a", "no other node could take it"


def test_resource_on_a_full_node_moves_to_one_with_free_slots():
    built = limited(1, per_node=2)
    built.apply(add("r1", "r2", "r3", group="g"))
    for id in ("r1", "r2"):
        built.take(id, group="g")
    built.start("b")

    built.take("r3", group="g")
    built.settle()

    assert built.holder("r3") == "b"
    assert built.take("r3", group="g") == ["r3"]


def test_rebalancing_respects_the_per_node_limit():
    built = limited(3, per_node=2)
    ids = numbered(6)
    built.apply(add(*ids, group="g"))
    built.apply(add("heavy", weight=20))
    built.settle()

    assert at(built, ids) == [2, 2, 2]


@pytest.mark.parametrize(("protocol", "moved"), [(4, 1), (3, 3)])
def test_moves_of_one_rebalancing_step_count_towards_the_limit(protocol: int, moved: int):
    built = timed_cluster(1, protocol=protocol)
    built.do(SetBudget("g", connections_per_node=1))
    built.apply(add(*numbered(6), group="g"))
    built.start("b")

    built.even()

    assert at(built, numbered(6))[1] == moved


def test_anti_affinity_moves_of_one_step_count_towards_the_limit():
    built = limited(1, per_node=1)
    ids = ["x1", "x2", "y1", "y2"]
    pairs = [Resource(id, kind="websocket", url="ws://x", apart=id[0]) for id in ids]
    built.apply(AddResources(tuple(definition_of(resource, group="g") for resource in pairs)))
    built.start("b")

    built.even()

    assert at(built, ids) == [3, 1, 0]


def test_anti_affinity_does_not_oscillate_when_the_other_node_is_full():
    """It would leave its node because of `apart` and return because only that node has room, indefinitely."""
    built = limited(1, per_node=2)
    pair = [Resource(id, kind="websocket", url="ws://x", apart="x") for id in ("r1", "r2")]
    built.apply(AddResources(tuple(definition_of(resource, group="g") for resource in pair)))
    built.start("b")
    built.apply(add("y1", "y2", group="g"))

    built.even()

    assert built.held() == {"r1": "a", "r2": "a", "y1": "b", "y2": "b"}


def test_flapping_node_is_used_when_all_others_are_full():
    """Otherwise the resource would oscillate between the full nodes, each expecting the flapping node to take it."""
    built = limited(3, per_node=1)
    for _ in range(3):
        built.crash("c")
        built.start("c")
    assert avoided(built.state) == ("c",)

    built.apply(add("r1", "r2", "r3", group="g"))

    assert built.held() == {"r1": "a", "r2": "b", "r3": "c"}


def test_resources_blocked_by_full_nodes_are_not_rescanned_on_each_command(monkeypatch: pytest.MonkeyPatch):
    built = limited(3, per_node=20)
    built.apply(add(*numbered(60), group="g"))
    checked_at: list[str] = []
    newest_first = Queue.newest_first

    def counted(queue: Queue[str]) -> Iterator[str]:
        for item in newest_first(queue):
            checked_at.append(item)
            yield item

    monkeypatch.setattr(Queue, "newest_first", counted)

    built.do(Cordon("c", drains=True))

    assert built.loads() == {"a": 20, "b": 20, "c": 20}
    assert checked_at == []
    assert not drain_continues(built.state, "c")
    built.do(SetBudget("g", connections_per_node=25))
    built.settle()
    assert built.loads() == {"a": 25, "b": 25, "c": 10}


def test_limit_survives_a_snapshot_and_is_removed_with_the_budget():
    built = limited(1, per_node=2)
    restored = through_bytes(built.state)
    assert (restored.per_node, restored.digest) == ({"g": 2}, built.digest)

    built.do(SetBudget("g"))

    assert built.state.per_node == {}


def test_limit_is_ignored_before_protocol_2():
    built = timed_cluster(1, protocol=1)

    assert built.do(SetBudget("g", connections=5, connections_per_node=2)) == Done(updated=1)

    assert built.state.per_node == {}
    assert built.state.budgets["g"].connections == 5


def test_drain_moves_other_resources_while_a_group_has_no_room():
    built = limited(2, per_node=1)
    built.apply(add("r1", "r2", group="g"))
    built.apply(add("x1", "x2"))

    built.do(Cordon("b", drains=True))
    built.settle()

    assert built.held() == {"r1": "a", "r2": "b", "x1": "a", "x2": "a"}


def test_rebalancing_scans_a_bounded_number_of_resources_for_a_full_node(monkeypatch: pytest.MonkeyPatch):
    def moved(scanned_max: int) -> bool:
        monkeypatch.setattr(rebalance, "_FULL_MAX", scanned_max)
        built = limited(1, per_node=1)
        built.checked = False  # the invariants expect a complete scan
        built.apply(add("oldest"))
        built.apply(add(*numbered(6), group="g"))
        built.start("b")
        built.even()
        return built.holder("oldest") == "b"

    assert (moved(20), moved(2)) == (True, False)
