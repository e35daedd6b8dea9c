"""Ties in placement and rebalancing spread each kind over the nodes."""

from collections import Counter
from random import Random

import pytest

from pydrm.core.commands.nodes import Describe
from pydrm.core.commands.resources import AddResources
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.placement.stop_plan import departure
from pydrm.core.state.records.capabilities import CAPACITY_ONE
from pydrm.core.state.records.definitions import Definition
from tests.core.build import add, calls, numbered, through_bytes
from tests.core.timed_cluster import timed_cluster

KINDS = ("websocket", "http_poll", "webhook", "redis_stream", "chat")


def add_customers(machine, kinds, count=30, **definition):
    for customer in range(count):
        machine.do(AddResources(tuple(Definition(f"{kind}-{customer}", kind, b"", **definition) for kind in kinds)))


def spread(machine, kind):
    """Return how many resources of *kind* the nodes hold, in descending order."""
    counts = Counter(node for id, node in machine.held().items() if id.startswith(kind))
    return sorted(counts.values(), reverse=True)


def most_of_a_kind(machine):
    return max(count for kind in KINDS for count in spread(machine, kind))


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("capacity", [1, 2])
def test_customers_with_one_resource_per_node_are_spread(nodes, capacity):
    machine = timed_cluster(nodes)
    for name in "abcde"[:nodes]:
        machine.do(Describe(name, machine.incarnation(name), KINDS, capacity=capacity * CAPACITY_ONE))

    add_customers(machine, KINDS[:nodes])

    assert most_of_a_kind(machine) <= 30 / nodes + 2


def test_one_command_places_like_many():
    one, many = timed_cluster(3), timed_cluster(3)

    one.do(AddResources(tuple(Definition(f"{kind}-{n}", kind, b"") for n in range(30) for kind in KINDS[:3])))
    add_customers(many, KINDS[:3])

    assert one.held() == many.held()


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("overlap", [False, True])
def test_kinds_stay_spread_after_a_rolling_restart(nodes, overlap):
    machine = timed_cluster(nodes)
    machine.checked = False
    add_customers(machine, KINDS[:nodes], overlap=overlap)

    for name in "abcde"[:nodes]:
        machine.restart(name)
    assert most_of_a_kind(machine) <= 15

    machine.even()
    assert most_of_a_kind(machine) <= 30 / nodes + 2


def test_failover_spreads_each_kind():
    machine = timed_cluster(3)
    add_customers(machine, KINDS[:2])

    machine.crash("c")

    assert spread(machine, "websocket") == spread(machine, "http_poll") == [15, 15]


@pytest.mark.slow
@pytest.mark.parametrize("polls", [30, 2000])
def test_new_nodes_get_a_share_of_the_kind_that_was_added_first(polls):
    machine = timed_cluster(1)
    machine.checked = False
    add_customers(machine, ["websocket"])
    add_customers(machine, ["http_poll"], polls)

    machine.start("b", "c")
    machine.even()

    assert spread(machine, "websocket")[0] <= 12


def test_only_resource_of_a_kind_is_not_the_first_to_move():
    machine = timed_cluster(1)
    add_customers(machine, ["chat"], 1)
    add_customers(machine, ["websocket"])

    machine.start("b", "c")
    machine.even()

    assert machine.holder("chat-0") == "a"


@pytest.mark.slow
def test_upgrade_moves_nothing_and_two_deploys_spread_the_kinds():
    machine = timed_cluster(3, protocol=8)
    add_customers(machine, KINDS[:3])
    before = machine.held()
    assert spread(machine, "websocket") == [30]

    machine.do(RaiseProtocol(9))
    machine.even()
    assert machine.held() == before

    for _ in range(2):
        for name in "abc":
            machine.restart(name)
        machine.even()
    assert most_of_a_kind(machine) <= 15


@pytest.mark.parametrize("seed", range(4))
def test_one_kind_is_placed_as_in_protocol_8(seed):
    def holders(protocol):
        random = Random(seed)
        machine = timed_cluster(5, protocol=protocol)
        machine.checked = False
        machine.do(Describe("a", machine.incarnation("a"), KINDS, capacity=(1 + seed % 2) * CAPACITY_ONE))
        for number, id in enumerate(numbered(60)):
            machine.do(add(id, weight=random.randint(1, 4)))
            if number % 20 == 19:
                machine.restart(random.choice("bcde"))
                machine.even()
            yield machine.held()

    assert list(holders(9)) == list(holders(8))


def test_restored_replica_places_alike():
    machine, restored = timed_cluster(3), timed_cluster(3)
    add_customers(machine, KINDS[:3], 4)
    restored.state = through_bytes(machine.state)

    for replica in (machine, restored):
        add_customers(replica, KINDS[:3], 10)

    assert restored.digest == machine.digest


def test_stop_plan_predicts_the_holders_and_changes_nothing():
    machine = timed_cluster(3)
    add_customers(machine, KINDS[:2], overlap=True)

    planned = {one.assignment.resource: one.recipient for one in departure(machine.state, "a")}
    machine.drain("a")
    machine.settle()

    assert len(planned) == 20
    assert planned == {id: machine.holder(id) for id in planned}


@pytest.mark.slow
def test_placing_on_fifty_nodes_costs_about_as_much_as_without_kinds():
    def cost(protocol):
        machine = timed_cluster(5, protocol=protocol)
        machine.checked = False
        machine.start(*numbered(45, "node"), after_ms=0)
        return calls(machine, AddResources(tuple(Definition(f"r{n}", KINDS[n % 3], b"") for n in range(500))))

    assert cost(9) < 1.15 * cost(8)
