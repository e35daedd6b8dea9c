"""Rebalancing after a deploy, after an outage and during a crash loop."""

import itertools
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import Even, Trust
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.rebalance_delay import avoided, waits
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.records.rebalancing import Unstable
from pydrm.core.state.responses import Done, Reason
from pydrm.core.state.state import State
from tests.core.build import VOTERS, add, numbered, rejected
from tests.core.timed_cluster import timed_cluster

MINUTE_MS = 60_000


# --- deploys ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "protocol"), [(3, PROTOCOL), (5, PROTOCOL), (3, 1)])
def test_rolling_restart_causes_minimal_moves(nodes: int, protocol: int):
    """R (1 + 2/N) moves, at most two per resource, which is optimal. Before protocol 2 every resource moves twice."""
    built = timed_cluster(nodes, resources=60 * nodes, protocol=protocol)
    moves = dict.fromkeys(numbered(60 * nodes), 0)
    tokens = {name: built.token(name) for name in moves}

    def count() -> None:
        for name in moves:
            moves[name] += built.token(name) != tokens[name]
            tokens[name] = built.token(name)

    for name in [voter.name for voter in VOTERS[:nodes]]:
        built.drain(name)
        built.settle()
        count()
        built.resign(name)
        built.start(name)
        built.settle()
        count()
    if protocol > 1:
        built.even()
        count()

    assert built.counts() == [60] * nodes
    assert sum(moves.values()) == 60 * nodes + 2 * 60 if protocol > 1 else 2 * 60 * nodes
    assert max(moves.values()) == 2


def test_unassigned_resources_are_placed_without_delay():
    built = timed_cluster(resources=9)
    built.restart("c")

    built.apply(add("new"))

    assert built.holder("new") == "c"
    assert built.counts() == [5, 4, 1]


def test_rebalance_is_stale_if_a_node_has_joined_since():
    built = timed_cluster(resources=9)
    asked = Even(built.state.next_incarnation - 1)
    built.restart("c")

    assert rejected(built.apply(asked)) is Reason.STALE
    assert built.counts() == [5, 4, 0]


def test_rebalancing_is_not_delayed_after_an_outage():
    """After a full outage, each node is rebalanced as soon as it returns."""
    built = timed_cluster(resources=9)
    for name in "abc":
        built.expire(name)

    counts = []
    for name in "abc":
        built.start(name)
        built.settle()
        counts.append(built.counts())

    assert counts == [[9], [5, 4], [3, 3, 3]]


# --- crash loops -----------------------------------------------------------------------------------------------------


def test_third_crash_marks_a_node_as_flapping():
    built = timed_cluster(resources=9)
    shares = []
    for _ in range(3):
        built.crash("c", after_ms=MINUTE_MS)
        built.start("c")
        built.even()
        shares.append(built.state.index.load.get("c", 0))
    built.apply(add("new"))

    assert shares == [3, 3, 0]
    assert built.holder("new") != "c"
    (unstable,) = built.state.rebalance_state.unstable
    assert built.do(Trust("c", unstable.number)) == Done()
    built.settle()
    assert built.counts() == [4, 3, 3]


def test_crash_and_restart_within_the_lease_counts_as_a_loss():
    """The next process takes the place of the old one, and no lease expires."""
    built = timed_cluster(resources=9)

    for _ in range(3):
        built.start("c")

    assert avoided(built.state) == ("c",)


def test_three_losses_over_more_than_ten_minutes_are_not_flapping():
    built = timed_cluster(resources=9)

    for _ in range(3):
        built.crash("c", after_ms=5 * MINUTE_MS + 1000)
        built.start("c")

    assert avoided(built.state) == ()


def test_graceful_stops_never_count_as_flapping():
    built = timed_cluster(resources=9)

    for _ in range(5):
        built.restart("c")

    assert built.state.rebalance_state.unstable == ()


def test_cluster_wide_outage_does_not_count_as_flapping():
    """For example three power failures, or three deploys of an app that ignores SIGTERM."""
    built = timed_cluster(resources=9)

    for _ in range(4):
        for name in "abc":
            built.crash(name)
        built.start("a", "b", "c")

    assert avoided(built.state) == ()


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("nodes", "crashing", "expected"), [(3, "a", "a"), (3, "ab", ""), (5, "ab", "ab"), (5, "abc", ""), (2, "a", "")]
)
def test_fewer_than_half_of_the_nodes_are_marked_as_flapping(nodes: int, crashing: str, expected: str):
    """Otherwise the rest would have to hold everything and might crash under the load."""
    built = timed_cluster(nodes, resources=9)

    for _ in range(4):
        for name in crashing:
            built.crash(name)
            built.start(name)

    assert avoided(built.state) == tuple(expected)


def test_a_third_loss_does_not_count_if_most_others_had_two():
    """For example during repeated power failures."""
    built = timed_cluster(5, resources=10)

    built.start(*"abcde", *"abcde", *"de")

    assert avoided(built.state) == ()


def test_flapping_marks_are_cleared_if_they_would_cover_half_of_the_live_nodes():
    built = timed_cluster(5, resources=10)
    built.start(*"de", *"de", *"de")
    before = avoided(built.state)

    for name in "bc":
        built.crash(name)

    assert (before, avoided(built.state)) == (("d", "e"), ())


def test_flapping_node_is_used_if_no_other_node_is_eligible():
    built = timed_cluster(resources=9)
    for _ in range(3):
        built.start("c")
    for name in "ab":
        built.crash(name)

    assert built.counts() == [9]


def test_trust_command_is_stale_if_the_node_crashed_again():
    built = timed_cluster(resources=9)
    for _ in range(3):
        built.start("c")
    asked = Trust("c", built.state.rebalance_state.unstable[0].number)
    built.start("c")

    assert rejected(built.apply(asked)) is Reason.STALE
    assert avoided(built.state) == ("c",)


# --- other threads ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ask", [waits, avoided, lambda state: Candidates(state).full_groups])
def test_queries_are_safe_during_a_join_and_a_limit_change(
    ask: Callable[[State], object], monkeypatch: pytest.MonkeyPatch
):
    """Another thread modifies the state in the middle of the query."""
    state = timed_cluster(3).state
    state.rebalance_state = replace(state.rebalance_state, unstable=(Unstable("a", (), avoided=True, number=1),))
    state.per_node.update({"g1": 1, "g2": 1})
    writes = itertools.count()

    def written(answer: Callable[..., object]) -> Callable[..., object]:
        def answered(*args: object) -> object:
            number = next(writes)
            state.nodes[f"new-{number}"] = state.nodes["a"]
            state.per_node[f"new-{number}"] = 1
            return answer(*args)

        return answered

    monkeypatch.setattr(Node, "is_alive", property(written(Node.is_alive.fget)))
    monkeypatch.setattr(Candidates, "room", written(Candidates.room))

    ask(state)

    assert next(writes) > 0
