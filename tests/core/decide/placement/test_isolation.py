"""Placement of a resource that is suspected of crashing its holders."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import IN_MEMORY
from pydrm.core.commands.resources import Move, Place
from pydrm.core.decide.placement.isolation import delays_failover, may_crash_again, protected_voters, suspected
from pydrm.core.decide.placement.rebalance_delay import avoided
from pydrm.core.state import history
from pydrm.core.state.changes import NodeChanged
from pydrm.core.state.records.rebalancing import RebalanceState
from pydrm.core.state.state import evolve
from pydrm.manager.views.unassigned import Unassigned
from tests.core.build import LEASE_TTL_MS, VOTERS, add, numbered
from tests.core.timed_cluster import TimedCluster, timed_cluster


def crash_holders(built: TimedCluster, resource: str, times: int, *, after_ms: int = 1000) -> list[str]:
    """Repeatedly crash and restart the holder of *resource*. Return the holders' names."""
    ended = []
    for _ in range(times):
        ended.append(built.holder(resource))
        built.crash(ended[-1], after_ms=after_ms)
        built.start(ended[-1], after_ms=0)
    return ended


def long_held(nodes: int = 3) -> TimedCluster:
    """A cluster of voters whose resources have been held for a minute."""
    built = timed_cluster(nodes, resources=3 * nodes)
    assert built.state.settings is not None
    built.state.set_settings(replace(built.state.settings, voters=VOTERS[:nodes]))
    built.wall_ms += 60_000
    built.tell_time()
    return built


def test_a_node_that_holds_a_suspected_resource_gets_nothing_else():
    built = long_held()
    built.apply(add("deadly"))

    crash_holders(built, "deadly", 2)
    built.apply(add("new", "newer"))

    assert [one.resource for one in suspected(built.state)] == ["deadly"]
    assert avoided(built.state) == (built.holder("deadly"),)
    assert built.state.index.load[built.holder("deadly")] == 1


def test_suspect_is_retried_on_another_node_before_isolation():
    """The first node may be at fault."""
    built = long_held()
    built.apply(add("deadly"))

    ended = crash_holders(built, "deadly", 4)

    assert len(set(ended)) == 2


def test_long_held_resource_is_not_suspected_when_its_node_dies():
    built = long_held()

    crash_holders(built, "r0000", 4, after_ms=20_000)

    assert suspected(built.state) == ()


def test_repeat_suspect_waits_while_quorum_depends_on_its_holder():
    built = long_held()
    built.apply(add("deadly"))
    crash_holders(built, "deadly", 4)

    built.crash(built.holder("deadly"), after_ms=1000)

    waits = built.state.assignments["deadly", 0]
    assert waits.holder is None
    assert "went down 5 times right after receiving it. It waits for more voters" in Unassigned(built.state).why(
        "deadly"
    )
    built.settle()
    assert built.counts() == [5, 4]
    built.start(*[name for name in "abc" if not built.state.nodes[name].is_alive])
    assert built.holder("deadly")


def test_wait_for_spare_quorum_is_bounded():
    """A healthy resource can be suspected too, and a voter can be down for days."""
    built = long_held()
    built.apply(add("deadly"))
    crash_holders(built, "deadly", 3)
    built.crash(built.holder("deadly"), after_ms=1000)

    waited_ms = 0
    while built.state.assignments["deadly", 0].holder is None:
        waited_ms += 5000
        built.wall_ms += 5000
        built.tell_time()
        built.apply(Place())

    assert waited_ms == 30_000


@pytest.mark.parametrize("nodes", [1, 2])
def test_suspect_does_not_wait_if_quorum_always_needs_every_node(nodes: int):
    built = long_held(nodes)
    built.apply(add("deadly"))

    crash_holders(built, "deadly", 6)

    assert built.holder("deadly")


def test_suspicion_is_cleared_once_the_holder_survives():
    built = long_held()
    built.apply(add("deadly"))
    crash_holders(built, "deadly", 2)
    before = suspected(built.state)

    built.wall_ms += 10_000 + LEASE_TTL_MS
    built.tell_time()

    assert (len(before), suspected(built.state)) == (1, ())
    assert built.holder("deadly") not in avoided(built.state)


def test_a_later_move_does_not_bring_a_suspicion_back():
    built = long_held()
    built.apply(add("healthy"))
    crash_holders(built, "healthy", 2)
    built.wall_ms += 10_000 + LEASE_TTL_MS
    built.tell_time()
    other = next(name for name in "abc" if name != built.holder("healthy"))

    built.apply(Move("healthy", other))
    built.settle()

    assert built.holder("healthy") == other
    assert (suspected(built.state), avoided(built.state)) == ((), ())


def test_isolation_is_disabled_under_protocol_1():
    built = timed_cluster(resources=9, protocol=1)
    built.apply(add("deadly"))

    crash_holders(built, "deadly", 4)

    assert built.state.rebalance_state == RebalanceState()


def in_memory(protocol: int = 4) -> TimedCluster:
    """Like `long_held`, with voters that are identical replicas without a directory."""
    built = long_held()
    built.state.set_settings(replace(built.state.settings, protocol=protocol))
    keep_in_memory(built)
    return built


def keep_in_memory(built: TimedCluster) -> None:
    for node in list(built.state.nodes.values()):
        evolve(built.state, NodeChanged(replace(node, directory=IN_MEMORY)))


@pytest.mark.parametrize(
    ("protocol", "added", "waits"), [(4, ["new"], True), (4, ["new", "other"], False), (3, ["new"], False)]
)
def test_resource_added_alone_waits_after_first_crash_of_voter_in_memory(protocol: int, added: list[str], waits: bool):
    built = in_memory(protocol)
    built.apply(add(*added))

    built.crash(built.holder("new"), after_ms=1000)

    unassigned = [key[0] for key, one in built.state.assignments.items() if one.holder is None]
    assert unassigned == (["new"] if waits else [])
    assert ("went down right after receiving it" in Unassigned(built.state).why("new")) == waits


def test_wait_after_first_crash_is_bounded():
    built = in_memory()
    built.apply(add("new"))
    built.crash(built.holder("new"), after_ms=1000)

    built.wall_ms += 15_000
    built.tell_time()
    built.apply(Place())

    assert built.holder("new")


def test_resource_that_was_recorded_twice_waits_a_minute_for_a_voter_in_memory():
    built = long_held()
    built.apply(add("deadly"))
    crash_holders(built, "deadly", 1)
    keep_in_memory(built)
    built.crash(built.holder("deadly"), after_ms=1000)

    waits = []
    for step_ms in (59_000, 1000):
        built.wall_ms += step_ms
        built.tell_time()
        built.apply(Place())
        waits.append(built.assignment("deadly").holder is None)

    assert waits == [True, False]


def test_resource_that_was_just_moved_does_not_wait_after_one_crash():
    built = in_memory()
    other = next(name for name in "abc" if name != built.holder("r0000"))
    built.apply(Move("r0000", other))
    built.settle()

    built.crash(other, after_ms=1000)

    assert [one.resource for one in built.state.rebalance_state.suspects] == ["r0000"]
    assert built.holder("r0000")


@pytest.mark.parametrize(("resources", "after_ms", "delays"), [(60, 1000, True), (60, 20_000, False), (0, 1000, False)])
def test_failover_of_many_resources_is_delayed_right_after_a_takeover(resources: int, after_ms: int, delays: bool):
    built = in_memory()
    built.apply(add(*numbered(resources, "x")))
    built.crash("a")
    built.wall_ms += after_ms
    built.tell_time()

    assert delays_failover(built.state, "b") is delays


def test_crash_is_not_counted_once_the_assignment_has_left_the_history(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(history, "ROWS_MAX", 50)
    built = long_held()
    built.apply(add("deadly"))
    crash_holders(built, "deadly", 1)
    built.apply(add(*numbered(90, "x")))

    built.crash(built.holder("deadly"), after_ms=1000)

    assert [one.times for one in built.state.rebalance_state.suspects if one.resource == "deadly"] == [1]


@pytest.mark.parametrize(("after_ms", "expected"), [(1000, True), (20_000, False)])
def test_recovery_expects_another_crash_if_a_node_was_lost_right_after_a_takeover(after_ms: int, expected: bool):
    built = in_memory()
    built.crash("a")
    built.state.set_settings(replace(built.state.settings, recovering=True))

    built.crash("b", after_ms=after_ms)

    assert may_crash_again(built.state) is expected


def test_unconfirmed_suspect_may_go_to_any_voter():
    built = long_held()
    built.apply(add("deadly"))
    crash_holders(built, "deadly", 1)

    built.crash(built.holder("deadly"), after_ms=1000)

    assert [protected_voters(built.state, one) for one in suspected(built.state)] == [()]
