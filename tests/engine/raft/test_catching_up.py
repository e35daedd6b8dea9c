"""Single steps between a leader and a peer that is behind: rejections, full links and snapshot messages."""

import pytest

from pydrm.engine.links.frames import Append, NextIndex
from pydrm.engine.raft.raft import ENTRY_BYTES_MAX, QUORUM_TIMEOUT_S
from tests.engine.raft.schedules import last_index, led_by_a, tick

pytestmark = pytest.mark.pure


# --- resending entries -----------------------------------------------------------------------------------------------


def test_rejection_that_asks_for_earlier_entries_than_the_last_one_is_answered_at_once():
    world = led_by_a()
    a = world.members["a"].running
    world.submit("a")
    world.submit("a")
    tick(world, "a")
    last = last_index(world, "a")

    for index in (last, last - 1):
        a.receive("b", NextIndex(a.term, index, reset=True, success=False))

    resent = [index for _, frame in a.outbox if isinstance(frame, Append) for _, index, _ in frame.entries]
    assert resent == [last, last - 1, last]


def test_leader_that_has_stepped_down_does_not_answer_a_rejection():
    """Its Appends would count as heartbeats, and hold up the election."""
    world = led_by_a()
    a = world.members["a"].running
    tick(world, "a", after_s=2 * QUORUM_TIMEOUT_S)
    assert not a.is_leader

    a.receive("b", NextIndex(a.term, last_index(world, "a"), reset=True, success=False))

    assert a.outbox == []


def test_backlog_for_one_peer_does_not_hold_up_the_others():
    """They would miss their heartbeats."""
    world = led_by_a()
    a = world.members["a"].running
    world.cut("a", "c")

    for _ in range(9):
        world.submit("a", bytes(ENTRY_BYTES_MAX))
    a.tick()

    assert (a.has_room("b"), a.has_room("c")) == (False, True)


# --- snapshots -------------------------------------------------------------------------------------------------------


def test_follower_keeps_no_entries_for_its_peers_when_it_compacts_its_log():
    world = led_by_a()

    assert world.members["b"].running.sent_to_all == last_index(world, "b")


def test_snapshot_is_needed_only_if_it_goes_beyond_what_was_applied():
    """An older one would undo applied entries, and without a newer one the node would never catch up."""
    world = led_by_a()
    b = world.members["b"].running
    world.submit("a")
    world.calm(0.1)
    world.members["b"].take_snapshot(tail=0)

    holds = [b.holds(index, b.term) for index in (b.applied - 1, b.applied, b.applied + 1)]

    assert holds == [True, True, False]


def test_snapshot_message_of_an_earlier_term_is_rejected():
    b = led_by_a().members["b"].running

    assert not b.record_leader("c", b.term - 1)


@pytest.mark.parametrize(("replaced", "stays"), [("", True), ("b", False)], ids=["voter", "another replica"])
def test_only_a_listed_replica_that_fetches_a_snapshot_counts_towards_the_leaders_quorum(replaced: str, stays: bool):
    world = led_by_a("ab")
    a = world.members["a"].running
    a.set_replaced_voters(set(replaced))
    world.clock.seconds += QUORUM_TIMEOUT_S

    a.record_response("b")
    tick(world, "a", after_s=0.1)

    assert a.is_leader is stays
