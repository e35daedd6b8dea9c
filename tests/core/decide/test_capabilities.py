"""Placement when nodes report differing capabilities and capacities."""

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
from pydrm.core.sections import Section
from pydrm.core.snapshot import take
from pydrm.core.state.indexes.assignments import AntiAffinity, ResourceClass
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.responses import Done, Reason
from tests.core.build import Cluster, begun, calls, numbered, rejected, through_bytes
from tests.core.decide.capabilities import KINDS, add, describe, upgraded
from tests.core.timed_cluster import timed_cluster

# --- kinds and callbacks ---------------------------------------------------------------------------------------------


def test_node_without_a_callback_gets_no_resources_that_need_it():
    built = timed_cluster(3)
    describe(built, "a", "b")
    describe(built, "c", callbacks=())

    add(built, *numbered(10), on_message="trades")
    built.settle()

    assert built.loads() == {"a": 5, "b": 5, "c": 0}


def test_node_without_a_callback_gets_its_share_of_other_resources():
    """The load is even among the nodes that can hold a resource."""
    built = timed_cluster(3)
    describe(built, "a", "b")
    describe(built, "c", callbacks=())

    add(built, *numbered(10), on_message="trades")
    add(built, *numbered(5, "m"), kind="mqtt")
    built.settle()

    assert built.loads() == {"a": 5, "b": 5, "c": 5}


def test_node_that_reports_a_missing_kind_hands_over_its_resources():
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


def test_node_that_has_not_reported_capabilities_is_eligible():
    """This way no resource moves when the protocol becomes active."""
    built = timed_cluster(3, resources=9)
    held = built.held()

    describe(built, "a")

    assert built.settle() == []
    assert built.held() == held
    add(built, "new", on_message="trades")
    assert built.phase("new") is Phase.HELD


def test_previous_capabilities_apply_until_the_new_process_reports():
    """Otherwise each restart would assign the node resources that it cannot open."""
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
def test_former_labels_do_not_apply_after_a_restart(protocol: int, phase: Phase):
    built = timed_cluster(2, protocol=protocol)
    describe(built, "a")
    describe(built, "b", labels={"region": "eu"})
    add(built, "r", requires={"region": "eu"})

    built.restart("b")

    assert built.phase("r") is phase


@pytest.mark.parametrize(("region", "phase"), [("eu", Phase.HELD), ("us", Phase.WAITING)])
def test_replacing_process_is_matched_by_its_own_labels(region: str, phase: Phase):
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


def test_resource_waits_until_a_node_is_eligible():
    built = timed_cluster(2)
    describe(built, "a", "b", labels={"region": "us"})
    add(built, "r", requires={"region": "eu"})
    assert built.phase("r") is Phase.WAITING

    built.start("c")
    assert built.phase("r") is Phase.WAITING, "nobody knows yet which labels it has"
    describe(built, "c", labels={"region": "eu"})

    assert built.holder("r") == "c"


def test_reasons_list_the_capabilities_of_each_node():
    built = timed_cluster(3)
    describe(built, "a", labels={"region": "us"})
    describe(built, "b")
    add(built, "r", requires={"region": "eu"})

    candidates = Candidates(built.state)

    assert candidates.move_blocker(built.assignment("r"), "a") == "it has region=us"
    assert candidates.move_blocker(built.assignment("r"), "b") == "it has no label region"
    assert candidates.move_blocker(built.assignment("r"), "c") == "it has yet to say which labels it has"


def test_unplaceable_resource_does_not_block_others():
    built = timed_cluster(2)
    describe(built, "a", "b")
    add(built, *numbered(700), requires={"region": "eu"})

    add(built, "r")

    assert built.phase("r") is Phase.HELD


def test_changing_required_labels_moves_the_resource():
    built = timed_cluster(2)
    describe(built, "a", labels={"region": "us"})
    describe(built, "b", labels={"region": "eu"})
    add(built, "r", requires={"region": "us"})

    add(built, "r", requires={"region": "eu"})
    built.settle()

    assert built.holder("r") == "b"


# --- cost, and what is kept ------------------------------------------------------------------------------------------


def test_ineligible_node_is_not_rescanned(monkeypatch: pytest.MonkeyPatch):
    """The load can never be balanced with such a node, so each command would otherwise search for moves."""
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


def test_larger_node_is_used_if_the_least_loaded_one_is_too_small():
    built = timed_cluster(3)
    add(built, *numbered(3))

    describe(built, "a", "b", capacity=500)
    describe(built, "c", capacity=4000)
    built.settle()

    assert built.loads() == {"a": 0, "b": 0, "c": 3}


def test_capacity_change_causes_minimal_moves():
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
def test_invalid_capabilities_are_rejected(wrong: dict[str, object]):
    built = timed_cluster(1)

    assert rejected(built.apply(Describe("a", built.incarnation("a"), KINDS, **wrong))) is Reason.INVALID


def test_dead_incarnation_cannot_report_capabilities():
    built = timed_cluster(1)

    assert rejected(built.apply(Describe("a", 999, KINDS))) is Reason.SUPERSEDED


def test_reporting_capabilities_is_idempotent():
    built = timed_cluster(2)
    describe(built, "a", labels={"region": "eu"})
    digest = built.digest

    describe(built, "a", labels={"region": "eu"})

    assert built.digest == digest


def test_capabilities_survive_a_snapshot():
    built = timed_cluster(2)
    describe(built, "a", labels={"region": "eu"}, capacity=500)

    restored = through_bytes(built.state)

    assert restored.capabilities == built.state.capabilities
    assert restored.digest == built.digest


def test_older_nodes_ignore_capabilities():
    built = timed_cluster(2, protocol=1)

    assert rejected(built.apply(Describe("a", built.incarnation("a"), KINDS))) is Reason.UNSUPPORTED
    assert Section.CAPABILITIES not in take(built.state).head.counts


# --- a cluster that was upgraded -------------------------------------------------------------------------------------


def test_upgrade_moves_no_resource_with_a_preexisting_requires_field():
    built = upgraded("a", "b")
    holder = built.holder("r")

    describe(built, "a", "b")

    assert built.settle() == []
    assert built.holder("r") == holder
    restored = Cluster()
    restored.state = through_bytes(built.state)
    assert restored.digest == built.digest
    assert restored.apply(Place()).changes == ()


def test_requires_is_enforced_once_any_node_has_a_label():
    built = upgraded("a", "b")
    describe(built, "a", "b")

    describe(built, "b", labels={"plan": "gold"})
    built.settle()

    assert built.holder("r") == "b"


# --- resources that are to be apart ----------------------------------------------------------------------------------


def test_anti_affinity_places_resources_on_different_nodes():
    built = timed_cluster(3)
    add(built, "x", "y", weight=5)

    add(built, "r1", "r2", "r3", apart="r")

    assert {built.holder(id) for id in ("r1", "r2", "r3")} == {"a", "b", "c"}


def test_anti_affinity_is_relaxed_when_necessary_and_restored_later():
    built = timed_cluster(2)
    add(built, "r1", "r2", apart="r")

    built.restart("b")
    assert built.holder("r1") == built.holder("r2") == "a"
    built.even()

    assert {built.holder("r1"), built.holder("r2")} == {"a", "b"}


def test_rebalancing_respects_anti_affinity():
    built = timed_cluster(2)
    describe(built, "a", "b")
    add(built, *numbered(4), kind="mqtt")
    add(built, "r1", "r2", apart="r")
    describe(built, "b", kinds=("websocket",))
    built.settle()

    assert built.loads() == {"a": 5, "b": 1}
    assert {built.holder("r1"), built.holder("r2")} == {"a", "b"}


def test_anti_affinity_spreads_across_zones():
    built = timed_cluster(3)
    describe(built, "a", "b", labels={"zone": "1"})
    describe(built, "c", labels={"zone": "2"})
    add(built, *numbered(4, "x"))

    for number in range(5):
        add(built, f"r{number}", f"s{number}", apart=f"pair-{number}")
    built.settle()

    for number in range(5):
        assert "c" in (built.holder(f"r{number}"), built.holder(f"s{number}"))


def test_group_larger_than_the_cluster_is_spread_evenly_and_stays_stable():
    built = timed_cluster(3)
    add(built, *numbered(7), apart="r")

    assert built.settle() == []
    assert built.counts() == [3, 2, 2]
    assert not unfinished(built.state)


def test_pairs_with_one_eligible_node_are_scanned_once_per_command(monkeypatch: pytest.MonkeyPatch):
    """Pairs are neither scanned nor counted once per pair."""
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


@pytest.mark.slow
def test_cost_of_moving_pairs_is_proportional_to_the_moves():
    """All nodes apply a command at the same time, and none renews its lease meanwhile."""

    def costs(pairs: int) -> tuple[float, int]:
        """Return the per-pair cost of a step that moves a third of the resources, and the cost of the next command."""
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


def test_resources_stuck_on_a_drained_node_are_scanned_once_per_command():
    """They are not scanned once per weight or once per unmovable resource."""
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


class Watched(dict[ResourceClass, Any]):
    """Counts full iterations."""

    times_read = 0

    def items(self) -> ItemsView[ResourceClass, Any]:
        self.times_read += 1
        return super().items()

    def __iter__(self) -> Iterator[ResourceClass]:
        self.times_read += 1
        return super().__iter__()


def count_companions(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that records each anti-affinity group counted from now on."""
    counted: list[str] = []
    by_place = AntiAffinity.by_place

    def noted(self: AntiAffinity, name: str, places: Mapping[str, str]) -> Counter[str]:
        counted.append(name)
        return by_place(self, name, places)

    monkeypatch.setattr(AntiAffinity, "by_place", noted)
    return counted


def test_anti_affinity_groups_are_counted_once_regardless_of_node_count(monkeypatch: pytest.MonkeyPatch):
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
