"""Which vote moves next. The leader is always `a`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from pydrm.engine.discovery.votes import (
    DEAD_S,
    NO_LEASE_S,
    RETURN_S,
    Demote,
    Peer,
    Promote,
    Release,
    Transfer,
    next_step,
    overloaded_failure_domain,
)


def voter(name: str, **facts: object) -> Peer:
    return Peer(name, votes=True, **facts)


def steps(*peers: Peer, wanted: int = 3) -> list[str]:
    """Apply steps until there is none, and return them."""
    state, leader, made = {peer.name: peer for peer in peers}, "a", []
    while (step := next_step(list(state.values()), leader, wanted)) is not None:
        if isinstance(step, Release):
            return [*made, f"{step.name} exits"]
        if isinstance(step, Transfer):
            leader = step.candidates[0]
            made.append(f"{leader} leads")
        else:
            state[step.name] = replace(state[step.name], votes=isinstance(step, Promote))
            made.append(f"{'+' if isinstance(step, Promote) else '-'}{step.name}")
        assert len(made) < 50
    return made


A, B, C = voter("a"), voter("b"), voter("c")
DEAD = {"linked": False, "silent_s": 1.0, "gone": True}
SILENT = {"linked": False, "silent_s": 1.0}


def test_a_healthy_cluster_stays_as_it_is():
    assert steps(A, B, C, Peer("s")) == []


def test_a_stopping_voter_is_removed_after_a_spare_was_added():
    assert steps(A, B, voter("c", stopping=True), Peer("s")) == ["+s", "-c"]


def test_without_a_spare_stopping_voters_are_removed_down_to_one():
    assert steps(*(voter(name, stopping=True) for name in "abc")) == ["-b", "-c"]


def test_stopping_leader_is_removed_last():
    stopping = [voter(name, stopping=True) for name in "abc"]

    assert steps(*stopping, Peer("s")) == ["+s", "-b", "-c", "s leads", "-a"]


def test_a_silent_voter_is_removed_before_a_stopping_one():
    assert steps(A, voter("b", stopping=True), voter("c", **SILENT)) == ["-c", "-b"]


def test_nothing_changes_unless_a_quorum_of_the_new_voters_responds():
    assert steps(A, voter("b", stopping=True), voter("c", linked=False)) == []


RESTARTS = {"stopping": True, "may_return": True}


def test_one_of_three_voters_with_a_directory_exits_with_its_vote():
    assert steps(A, B, voter("c", **RESTARTS)) == ["c exits"]
    assert steps(A, B, voter("c", **RESTARTS), wanted=5) == ["c exits"]
    assert steps(voter("a", **RESTARTS), B, C) == ["b leads", "a exits"]


def test_voter_with_a_directory_is_removed_if_its_vote_is_not_the_third():
    c = voter("c", **RESTARTS)

    assert steps(A, c) == ["-c"]
    assert steps(A, B, c, Peer("s")) == ["+s", "-c"]
    assert steps(A, B, c, wanted=1) == ["-c", "-b"]
    assert steps(A, B, c, voter("d"), wanted=5) == ["-c"]


def test_voter_does_not_exit_with_its_vote_unless_both_others_stay():
    c = voter("c", **RESTARTS)

    assert steps(A, voter("b", linked=False), c) == []
    assert steps(A, voter("b", **SILENT), c) == ["-b", "-c"]
    assert steps(A, voter("b", **RESTARTS), c) == ["-b", "-c"]


def test_absent_voter_loses_its_vote_to_a_spare_a_second_stop_or_time():
    absent = voter("c", **RESTARTS, **DEAD)

    assert steps(A, B, absent) == ["c exits"]
    assert steps(A, B, absent, Peer("s")) == ["-c", "+s"]
    assert steps(A, voter("b", **RESTARTS), absent) == ["-c", "-b"]
    assert steps(A, B, replace(absent, silent_s=RETURN_S)) == ["-c"]


def test_a_dead_voter_is_only_replaced_if_there_is_a_spare():
    assert steps(A, B, voter("c", **DEAD)) == []
    assert steps(A, B, voter("c", linked=False, silent_s=DEAD_S - 1), Peer("s")) == []
    assert steps(A, B, voter("c", **DEAD), Peer("s")) == ["-c", "+s"]


def test_one_spare_replaces_one_dead_voter():
    assert steps(A, B, C, voter("d", **DEAD), voter("e", **DEAD), Peer("s"), wanted=5) == ["-d", "-e", "+s"]


def test_dead_voters_are_removed_without_a_spare_down_to_three():
    assert steps(A, B, C, voter("d", **DEAD), voter("e", **DEAD), wanted=5) == ["-d", "-e"]


def test_a_voter_without_a_lease_keeps_its_vote_while_it_responds():
    assert steps(A, B, voter("c", gone=True), Peer("s")) == []


def test_a_silent_voter_with_a_very_long_lease_is_replaced():
    assert steps(A, B, voter("c", linked=False, silent_s=DEAD_S), Peer("s")) == ["-c", "+s"]


@pytest.mark.parametrize("kind", ["zone", "host"])
def test_a_vote_moves_to_a_less_crowded_place(kind: str):
    a, b, c = (voter(name, **{kind: place}) for name, place in zip("abc", "xxy", strict=True))
    near, far = Peer("near", **{kind: "y"}), Peer("far", **{kind: "z"})

    assert steps(a, b, c, near, far) == ["+far", "-b"]
    assert overloaded_failure_domain([a, b, c, near, far]).startswith("the voters a, b share")
    assert (steps(a, b, c, near), overloaded_failure_domain([a, b, c, near])) == ([], "")
    assert steps(a, b, replace(c, **SILENT), far) == []


def test_spare_must_be_responsive_healthy_and_not_stopping():
    others = Peer("s", fit=False), Peer("t", stopping=True), Peer("u", silent_s=1.0), Peer("v", linked=False)

    assert steps(A, B, *others) == []


def test_a_spare_in_another_zone_or_on_another_host_is_preferred_and_then_the_newest():
    voters = voter("a", zone="1", host="x"), voter("b", zone="1", host="y")
    near, far = Peer("near", zone="1", host="x", incarnation=9), Peer("far", zone="1", host="z")

    assert steps(*voters, near, far, Peer("zone", zone="2", host="w")) == ["+zone"]
    assert steps(*voters, near, far) == ["+far"]
    assert steps(*voters, near, replace(near, name="newer", incarnation=10)) == ["+newer"]


def test_a_surplus_voter_is_removed_and_a_silent_one_first():
    assert steps(A, B, voter("c", **SILENT), voter("d")) == ["-c"]
    assert steps(A, B, C, wanted=1) == ["-b", "-c"]


FACTS = st.fixed_dictionaries(
    {name: st.booleans() for name in ("votes", "stopping", "linked", "fit", "gone", "may_return")}
    | {name: st.sampled_from(["", "x", "y", "z"]) for name in ("zone", "host")}
    | {"silent_s": st.sampled_from([0.0, 2.0, DEAD_S])}
)


@pytest.mark.slow
@given(st.booleans(), st.lists(FACTS, max_size=8), st.sampled_from([1, 3, 5]))
def test_the_steps_end_and_never_remove_the_leader_or_add_a_stopping_replica(stops, others, wanted):
    peers = [voter("a", stopping=stops), *(Peer(f"n{number}", **facts) for number, facts in enumerate(others))]

    made = steps(*peers, wanted=wanted)

    assert next_step(peers, "a", wanted) != Demote("a")
    assert {f"+{peer.name}" for peer in peers if peer.stopping}.isdisjoint(made)


def test_surplus_vote_is_taken_from_the_most_crowded_zone():
    """Rule 6."""
    assert steps(voter("a", zone="x"), voter("b", zone="y"), voter("c", zone="x"), voter("d", zone="z")) == ["-c"]


def test_voter_without_a_directory_does_not_stop_with_its_vote():
    """Rule 8."""
    assert steps(voter("a"), voter("b"), voter("c", stopping=True)) == ["-c"]


def test_a_voter_that_stays_without_a_lease_is_exchanged_for_a_spare():
    slow = voter("c", gone=True, fit=False, no_lease_s=NO_LEASE_S)

    assert steps(A, B, slow, Peer("s")) == ["-c", "+s"]
    assert steps(A, B, slow) == []
    assert steps(A, B, replace(slow, no_lease_s=NO_LEASE_S - 1), Peer("s")) == []
