"""Where resources go when nodes have said that they cannot hold everything, or not as much as others."""

from __future__ import annotations

from collections import Counter
from collections.abc import ItemsView, Iterator, Mapping
from typing import Any

import pytest

from pydrm.core.codec import definition_of
from pydrm.core.commands.nodes import Cordon, Describe, Even
from pydrm.core.commands.resources import AddResources, PauseResources, Place
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.sections import Section
from pydrm.core.snapshot import take
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.indexes.assignments import AntiAffinity, Lot
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.resource import Resource
from tests.core.build import Cluster, begun, calls, numbered, refused, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster

KINDS = ("mqtt", "websocket")


def describe(built: TimedCluster, *names: str, **traits: object) -> None:
    """Have nodes say what they have; by default both kinds, the callback "trades" and no labels."""
    for name in names:
        given = {"kinds": KINDS, "callbacks": ("trades",)} | traits
        assert isinstance(built.do(Describe(name, built.incarnation(name), **given)), Done)


def add(built: TimedCluster, *ids: str, kind: str = "websocket", weight: int = 1, **fields: object) -> None:
    resources = (Resource(id, kind=kind, weight=weight, **fields) for id in ids)
    assert isinstance(built.do(AddResources(tuple(map(definition_of, resources)))), Done)


# --- kinds and callbacks ---------------------------------------------------------------------------------------------


def test_a_node_without_the_callback_gets_nothing_that_needs_it():
    built = timed_cluster(3)
    describe(built, "a", "b")
    describe(built, "c", callbacks=())

    add(built, *numbered(10), on_message="trades")
    built.settle()

    assert built.loads() == {"a": 5, "b": 5, "c": 0}


def test_it_gets_its_share_of_everything_else():
    """The load is even among the nodes that can hold a resource."""
    built = timed_cluster(3)
    describe(built, "a", "b")
    describe(built, "c", callbacks=())

    add(built, *numbered(10), on_message="trades")
    add(built, *numbered(5, "m"), kind="mqtt")
    built.settle()

    assert built.loads() == {"a": 5, "b": 5, "c": 5}


def test_a_node_that_says_it_lacks_the_kind_hands_over_what_it_has():
    built = timed_cluster(3)
    describe(built, "a", "b", "c")
    add(built, *numbered(9), kind="mqtt")

    describe(built, "c", kinds=("websocket",))
    moved = built.settle()

    assert len(moved) == 3
    assert built.loads() == {"a": 5, "b": 4, "c": 0}


def test_a_node_that_registers_the_callback_gets_its_share():
    built = timed_cluster(2)
    describe(built, "a")
    describe(built, "b", callbacks=())
    add(built, *numbered(10), on_message="trades")

    describe(built, "b")
    built.settle()

    assert built.loads() == {"a": 5, "b": 5}


def test_who_has_said_nothing_counts_as_able():
    """So nothing is taken from anybody when the protocol comes into force."""
    built = timed_cluster(3, resources=9)
    held = built.held()

    describe(built, "a")

    assert built.settle() == []
    assert built.held() == held
    add(built, "new", on_message="trades")
    assert built.phase("new") is Phase.HELD


def test_the_word_of_the_last_process_counts_until_the_next_one_has_spoken():
    """Otherwise each restart of such a node would have resources opened where they cannot be."""
    built = timed_cluster(2)
    describe(built, "a")
    describe(built, "b", callbacks=())
    add(built, *numbered(4), on_message="trades")

    built.restart("b")
    built.even()

    assert built.loads() == {"a": 4, "b": 0}
    describe(built, "b")
    built.settle()
    assert built.loads() == {"a": 2, "b": 2}


@pytest.mark.parametrize(("protocol", "phase"), [(2, Phase.HELD), (3, Phase.WAITING)])
def test_a_restarted_node_gets_nothing_by_its_former_labels(protocol: int, phase: Phase):
    built = timed_cluster(2, protocol=protocol)
    describe(built, "a")
    describe(built, "b", labels={"region": "eu"})
    add(built, "r", requires={"region": "eu"})

    built.restart("b")

    assert built.phase("r") is phase


@pytest.mark.parametrize(("region", "phase"), [("eu", Phase.HELD), ("us", Phase.WAITING)])
def test_a_process_that_replaces_a_living_one_is_judged_by_its_own_labels(region: str, phase: Phase):
    built = timed_cluster(2)
    describe(built, "a")
    describe(built, "b", labels={"region": "eu"})
    add(built, "r", requires={"region": "eu"})

    built.start("b")
    assert built.phase("r") is Phase.WAITING
    assert Candidates(built.state).lacks("b", built.state.needs("r")) == "yet to say which labels it has"
    describe(built, "b", labels={"region": region})

    assert built.phase("r") is phase


# --- what fits nowhere -----------------------------------------------------------------------------------------------


def test_what_no_node_can_hold_waits_until_one_can():
    built = timed_cluster(2)
    describe(built, "a", "b", labels={"region": "us"})
    add(built, "r", requires={"region": "eu"})
    assert built.phase("r") is Phase.WAITING

    built.start("c")
    assert built.phase("r") is Phase.WAITING, "nobody knows yet which labels it has"
    describe(built, "c", labels={"region": "eu"})

    assert built.holder("r") == "c"


def test_the_reasons_name_what_each_node_has():
    built = timed_cluster(3)
    describe(built, "a", labels={"region": "us"})
    describe(built, "b")
    add(built, "r", requires={"region": "eu"})

    candidates = Candidates(built.state)

    assert candidates.why_not(built.assignment("r"), "a") == "it has region=us"
    assert candidates.why_not(built.assignment("r"), "b") == "it has no label region"
    assert candidates.why_not(built.assignment("r"), "c") == "it has yet to say which labels it has"


def test_what_waits_for_a_node_keeps_nobody_else_waiting():
    built = timed_cluster(2)
    describe(built, "a", "b")
    add(built, *numbered(700), requires={"region": "eu"})

    add(built, "r")

    assert built.phase("r") is Phase.HELD


def test_a_new_definition_moves_what_now_requires_another_label():
    built = timed_cluster(2)
    describe(built, "a", labels={"region": "us"})
    describe(built, "b", labels={"region": "eu"})
    add(built, "r", requires={"region": "us"})

    add(built, "r", requires={"region": "eu"})
    built.settle()

    assert built.holder("r") == "b"


# --- cost, and what is kept ------------------------------------------------------------------------------------------


def test_a_node_that_can_hold_nothing_is_not_looked_at_again_and_again(monkeypatch: pytest.MonkeyPatch):
    """The load can never be even with it. Each command would look for what could be moved."""
    built = timed_cluster(3)
    describe(built, "a", "b")
    describe(built, "c", callbacks=())
    add(built, *numbered(100), on_message="trades")
    monkeypatch.setattr("pydrm.core.decide.placement.placement.begin_rebalancing", None)

    add(built, "r", "s", on_message="trades")

    assert built.loads() == {"a": 51, "b": 51, "c": 0}


def test_a_node_of_twice_the_capacity_has_twice_the_load():
    built = timed_cluster(3)
    describe(built, "a", "b")
    describe(built, "c", capacity=2000)

    add(built, *numbered(40))

    assert built.settle() == []
    assert built.loads() == {"a": 10, "b": 10, "c": 20}


def test_the_least_loaded_node_may_be_too_small_for_what_another_one_can_take():
    built = timed_cluster(3)
    add(built, *numbered(3))

    describe(built, "a", "b", capacity=500)
    describe(built, "c", capacity=4000)
    built.settle()

    assert built.loads() == {"a": 0, "b": 0, "c": 3}


def test_a_changed_capacity_moves_no_more_than_it_needs():
    built = timed_cluster(3)
    describe(built, "a", "b", "c")
    add(built, *numbered(60))

    describe(built, "c", capacity=4000)
    moved = built.settle()

    assert built.loads() == {"a": 10, "b": 10, "c": 40}
    assert len(moved) == 20


@pytest.mark.parametrize(
    "wrong",
    [{"labels": {"region": ""}}, {"labels": {"x" * 65: "eu"}}, {"capacity": 0}, {"capacity": 1_000_001}],
)
def test_what_makes_no_sense_is_refused(wrong: dict[str, object]):
    built = timed_cluster(1)

    assert refused(built.apply(Describe("a", built.incarnation("a"), KINDS, **wrong))) is Reason.INVALID


def test_a_dead_process_says_nothing():
    built = timed_cluster(1)

    assert refused(built.apply(Describe("a", 999, KINDS))) is Reason.SUPERSEDED


def test_to_say_the_same_again_changes_nothing():
    built = timed_cluster(2)
    describe(built, "a", labels={"region": "eu"})
    digest = built.digest

    describe(built, "a", labels={"region": "eu"})

    assert built.digest == digest


def test_it_is_in_a_snapshot():
    built = timed_cluster(2)
    describe(built, "a", labels={"region": "eu"}, capacity=500)

    restored = through_bytes(built.state)

    assert restored.traits == built.state.traits
    assert restored.digest == built.digest


def test_an_older_node_reads_none_of_it():
    built = timed_cluster(2, protocol=1)

    assert refused(built.apply(Describe("a", built.incarnation("a"), KINDS))) is Reason.UNSUPPORTED
    assert Section.TRAITS not in take(built.state).head.counts


# --- a cluster that was upgraded -------------------------------------------------------------------------------------


def upgraded(*names: str) -> TimedCluster:
    """Nodes of the first version have run, and an app had a field `requires` for a purpose of its own."""
    built = timed_cluster(len(names), protocol=1)
    add(built, "r", requires={"plan": "gold"})
    built.restart("a")
    assert built.do(RaiseProtocol(PROTOCOL)) == Done()
    return built


def test_the_upgrade_takes_nothing_from_its_holder_whatever_an_app_meant_by_requires():
    built = upgraded("a", "b")
    holder = built.holder("r")

    describe(built, "a", "b")

    assert built.settle() == []
    assert built.holder("r") == holder
    restored = Cluster()
    restored.state = through_bytes(built.state)
    assert restored.digest == built.digest
    assert restored.apply(Place()).changes == ()


def test_once_a_node_has_a_label_it_means_what_it_says():
    built = upgraded("a", "b")
    describe(built, "a", "b")

    describe(built, "b", labels={"plan": "gold"})
    built.settle()

    assert built.holder("r") == "b"


# --- resources that are to be apart ----------------------------------------------------------------------------------


def test_resources_that_are_to_be_apart_are_on_different_nodes():
    built = timed_cluster(3)
    add(built, "x", "y", weight=5)

    add(built, "r1", "r2", "r3", apart="r")

    assert {built.holder(id) for id in ("r1", "r2", "r3")} == {"a", "b", "c"}


def test_they_are_together_rather_than_held_by_nobody_and_part_again():
    built = timed_cluster(2)
    add(built, "r1", "r2", apart="r")

    built.restart("b")
    assert built.holder("r1") == built.holder("r2") == "a"
    built.even()

    assert {built.holder("r1"), built.holder("r2")} == {"a", "b"}


def test_evening_out_brings_none_together():
    built = timed_cluster(2)
    describe(built, "a", "b")
    add(built, *numbered(4), kind="mqtt")
    add(built, "r1", "r2", apart="r")
    describe(built, "b", kinds=("websocket",))
    built.settle()

    assert built.loads() == {"a": 5, "b": 1}
    assert {built.holder("r1"), built.holder("r2")} == {"a", "b"}


def test_with_zones_they_are_in_different_zones():
    built = timed_cluster(3)
    describe(built, "a", "b", labels={"zone": "1"})
    describe(built, "c", labels={"zone": "2"})
    add(built, *numbered(4, "x"))

    for number in range(5):
        add(built, f"r{number}", f"s{number}", apart=f"pair-{number}")
    built.settle()

    for number in range(5):
        assert "c" in (built.holder(f"r{number}"), built.holder(f"s{number}"))


def test_more_than_there_are_nodes_are_spread_evenly_and_then_rest():
    built = timed_cluster(3)
    add(built, *numbered(7), apart="r")

    assert built.settle() == []
    assert built.counts() == [3, 2, 2]
    assert not unfinished(built.state)


def test_pairs_that_only_one_node_can_hold_are_looked_through_once_for_each_command(monkeypatch: pytest.MonkeyPatch):
    """And not once for each pair. Nor is each pair counted again."""
    built = timed_cluster(3)
    describe(built, "a", labels={"region": "eu"})
    describe(built, "b", "c", labels={"region": "us"})
    for number in range(20):
        add(built, f"r{number}", f"s{number}", apart=f"pair-{number}", requires={"region": "eu"})
    built.checked = False  # the invariants look, too
    lots = built.state.index.movable["a"] = Watched(built.state.index.movable["a"])
    counted = count_companions(monkeypatch)

    add(built, "one-more")

    assert len(lots) == 20
    assert built.holder("r1") == built.holder("s1") == "a"
    assert lots.times_read <= 3
    assert counted == []


def test_moving_pairs_costs_in_proportion_to_what_moves():
    """All nodes apply a command at the same time, and none renews its lease meanwhile."""

    def costs(pairs: int) -> tuple[float, int]:
        """Of a step that moves a third of the resources, for each pair; and of a command after it."""
        built = timed_cluster(3)
        built.checked = False
        made = [Resource(f"r{number}", kind="websocket", apart=f"pair-{number // 2}") for number in range(2 * pairs)]
        for begin in range(0, len(made), 200):
            built.apply(AddResources(tuple(map(definition_of, made[begin : begin + 200]))))
        built.crash("c")
        built.settle()
        built.start("c")
        step = calls(built, Even(built.state.next_incarnation - 1))
        assert len(begun(built)) == 2 * pairs // 3
        built.do(PauseResources(("there is none",)))  # counts once what has moved
        return step / pairs, calls(built, PauseResources(("there is none",)))

    few, many = costs(60), costs(600)

    assert many[0] < 2 * few[0]
    assert many[1] < 2 * few[1]


def test_what_cannot_leave_a_drained_node_is_looked_through_once_for_each_command():
    """And not once for each weight, or for each of the others that cannot."""
    built = timed_cluster(3)
    describe(built, "a", labels={"region": "eu"})
    describe(built, "b", "c", labels={"region": "us"})
    for number in range(1, 21):
        add(built, f"r{number}", apart=f"r{number}", weight=number, requires={"region": "eu"})
    assert isinstance(built.do(Cordon("a", drains=True)), Done)
    built.checked = False  # the invariants look, too
    lots = built.state.index.settled["a"] = Watched(built.state.index.settled["a"])

    add(built, "one-more")

    assert len(lots) == 20
    assert lots.times_read == 1


class Watched(dict[Lot, Any]):
    """Counts how often it is read from end to end."""

    times_read = 0

    def items(self) -> ItemsView[Lot, Any]:
        self.times_read += 1
        return super().items()

    def __iter__(self) -> Iterator[Lot]:
        self.times_read += 1
        return super().__iter__()


def count_companions(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets each name whose companions are counted from now on."""
    counted: list[str] = []
    by_place = AntiAffinity.by_place

    def noted(self: AntiAffinity, name: str, places: Mapping[str, str]) -> Counter[str]:
        counted.append(name)
        return by_place(self, name, places)

    monkeypatch.setattr(AntiAffinity, "by_place", noted)
    return counted


def test_companions_are_counted_once_however_many_nodes_there_are(monkeypatch: pytest.MonkeyPatch):
    counted = count_companions(monkeypatch)
    times = []
    for nodes in (2, 6):
        built = timed_cluster(nodes)
        built.checked = False  # the invariants count, too
        counted.clear()
        add(built, "r1", "r2", apart="r")
        times.append(len(counted))

    assert times[0] == times[1]


@pytest.mark.parametrize("kind", ["http_poll", "webhook"])
def test_a_node_without_the_request_hook_loses_its_resources_once_protocol_3_is_active(kind: str):
    built = timed_cluster(3, protocol=2)
    describe(built, "a", "b", kinds=(kind,), hooks=("on_request:customer",))
    describe(built, "c", kinds=(kind,), hooks=("customer",))
    add(built, *numbered(6), kind=kind, on_request="customer")
    built.settle()
    assert built.loads() == {"a": 2, "b": 2, "c": 2}

    built.do(RaiseProtocol(3))
    built.do(Place())
    built.settle()

    assert built.loads() == {"a": 3, "b": 3, "c": 0}
    assert through_bytes(built.state).index.settled.keys() == built.state.index.settled.keys()
