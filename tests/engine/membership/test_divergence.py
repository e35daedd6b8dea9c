"""Which replica must stop when replicas diverge."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from pydrm.core.state.state import State
from pydrm.engine.membership.divergence import DIGEST_INTERVAL, DigestComparison, DigestExchange

THREE = ("a", "b", "c")
INDEX = 4 * DIGEST_INTERVAL


def verdicts(said: dict[str, str], voters: tuple[str, ...] = THREE, *, me: str = "a") -> list[str]:
    agreement = DigestComparison(me)
    return [agreement.record(node, INDEX, digest, voters) for node, digest in said.items()]


def test_equal_replicas_keep_running():
    assert verdicts({"a": "x", "b": "x", "c": "x"}) == ["", "", ""]


def test_replica_that_differs_from_the_majority_stops():
    """The error names the majority."""
    *before, last = verdicts({"a": "y", "b": "x", "c": "x"})

    assert before == ["", ""]
    assert last == f"as of entry {INDEX} its state differs from that of b, c"


def test_majority_continues_without_the_diverged_replica():
    assert verdicts({"a": "x", "b": "y", "c": "x"}) == ["", "", ""]


def test_single_mismatch_does_not_stop_a_replica():
    """Of two replicas that differ, either may be wrong. A third one decides."""
    assert verdicts({"a": "x", "b": "y"}) == ["", ""]


@pytest.mark.parametrize("me", THREE)
def test_all_stop_when_no_digest_can_reach_a_majority(me: str):
    *_, last = verdicts({"a": "x", "b": "y", "c": "z"}, me=me)

    assert last == f"as of entry {INDEX} no majority of the voters has the same state"


def test_of_two_voters_that_differ_both_stop():
    assert verdicts({"a": "x", "b": "y"}, ("a", "b"))[-1]


def test_worker_is_compared_with_the_voters_and_has_no_vote():
    assert verdicts({"w": "x", "a": "x", "b": "x"}, me="w") == ["", "", ""]
    assert verdicts({"w": "y", "a": "x", "b": "x"}, me="w")[-1]
    assert verdicts({"w1": "x", "w2": "x", "a": "y"}, me="a") == ["", "", ""]


def test_a_digest_may_arrive_before_this_replica_has_applied_that_entry():
    """A replica that is behind is compared once it reaches the entry."""
    *before, last = verdicts({"b": "x", "c": "x", "a": "y"})

    assert before == ["", ""]
    assert last


def test_old_indexes_are_forgotten():
    agreement = DigestComparison("a")
    for number in range(1, 1000):
        agreement.record("b", number * DIGEST_INTERVAL, "x", THREE)

    assert len(agreement._digests) < 20


def test_digest_at_an_unscheduled_index_is_ignored():
    agreement = DigestComparison("a")

    assert [agreement.record(node, INDEX + 1, node, THREE) for node in THREE] == ["", "", ""]


@pytest.mark.plants_bug
def test_diverged_replica_fails_with_the_reason():
    sent, errors = [], []
    exchange = DigestExchange("a", State(), SimpleNamespace(voters=THREE), send=sent.append, failed=errors.append)

    exchange.applied(INDEX)
    for peer in "bc":
        exchange.receive(peer, replace(sent[0], digest="other"))

    [error] = errors
    assert f"node a cannot trust its state: as of entry {INDEX} its state differs from that of b, c" in str(error)
    assert exchange.is_outvoted


@pytest.mark.plants_bug
def test_tie_while_a_voter_is_down_is_logged_once_and_stops_no_node(caplog):
    sent, errors = [], []
    exchange = DigestExchange("a", State(), SimpleNamespace(voters=THREE), send=sent.append, failed=errors.append)

    exchange.applied(INDEX)
    for peer in ("b", "worker"):
        exchange.receive(peer, replace(sent[0], digest="other"))

    assert errors == []
    assert caplog.messages == [f"as of entry {INDEX} the voters' states differ; see `pydrm docs voters`"]
