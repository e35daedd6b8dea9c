"""Rebalancing ends, even if the resources depend on which node holds one of them."""

import msgspec
import pytest

from pydrm.core.commands.nodes import Describe
from pydrm.core.commands.resources import AddResources, Move, RemoveResources
from pydrm.core.decide.placement.rebalance import is_balanced
from pydrm.core.state.records.definitions import Definition
from tests.core.build import numbered
from tests.core.timed_cluster import timed_cluster

EXTRA = tuple(Definition(id, "chat", b"") for id in numbered(12, "chat"))


def holders_of_lister(kind: str, protocol: int) -> list[str]:
    """Run a resource that adds `EXTRA` on the canary c and removes it elsewhere. Return its holder in each round."""
    machine = timed_cluster(3, resources=12, protocol=protocol)
    for name, other in zip("abc", ("websocket", "websocket", "chat"), strict=True):
        machine.do(Describe(name, machine.incarnation(name), (kind, other)))
    machine.settle()
    machine.do(AddResources((Definition("lister", kind, b""),)))
    holders = []
    for _ in range(16):
        holders.append(machine.holder("lister"))
        machine.do(AddResources(EXTRA) if holders[-1] == "c" else RemoveResources(tuple(one.id for one in EXTRA)))
        machine.settle()
    return holders


def test_source_is_never_rebalanced():
    assert set(holders_of_lister("source.http", 4)) == {"c"}


def test_handler_that_changes_the_load_comes_to_rest():
    holders = holders_of_lister("discovery", 4)

    assert len(set(holders[:4])) > 1
    assert len(set(holders[4:])) == 1


@pytest.mark.parametrize("kind", ["source.http", "discovery"])
def test_protocol_3_decides_as_released(kind: str):
    assert len(set(holders_of_lister(kind, 3)[-4:])) > 1


def test_sources_stay_despite_load_and_anti_affinity_but_can_be_moved_manually():
    machine = timed_cluster(1, protocol=4)
    fields = msgspec.msgpack.encode({"apart": "lists"})
    machine.do(AddResources(tuple(Definition(id, "source.http", fields) for id in numbered(4))))

    machine.start("b")
    machine.even()
    assert (machine.loads(), is_balanced(machine.state)) == ({"a": 4, "b": 0}, True)

    machine.do(Move("r0000", "b"))
    machine.settle()
    assert machine.loads() == {"a": 3, "b": 1}
