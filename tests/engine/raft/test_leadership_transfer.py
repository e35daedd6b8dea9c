"""Which voter may get a TimeoutNow, when the leader pauses its appends, and when the target obeys."""

import pytest

from pydrm.engine.links.frames import Append, RequestVote, TimeoutNow
from tests.engine.raft.schedules import deliver, led_by_a, recipients, tick
from tests.engine.raft_world import World

pytestmark = pytest.mark.pure

NEAR_S, FAR_S = 0.001, 0.1


def with_an_entry_in_flight(round_trip_s: float, *, full_link_to: str = "") -> World:
    """Return a cluster whose leader a has appended an entry that no follower has received."""
    world = led_by_a()
    world.members["a"].running.set_round_trip(round_trip_s)
    if full_link_to:
        world.in_progress["a", full_link_to].append(bytes(5_000_000))
    world.submit("a")
    tick(world, "a")
    return world


def heartbeat_for_b(world: World, term: int) -> Append:
    b = world.members["b"]
    return Append(term, b.running.commit_index, *b.journal[-1][1:], ())


# --- choosing the target ---------------------------------------------------------------------------------------------


def test_leadership_is_not_offered_to_a_non_voter():
    world = led_by_a("abw", voters="ab")
    a = world.members["a"].running

    a.transfer_leadership(["w"])

    assert recipients(a, TimeoutNow) == []


@pytest.mark.parametrize(("round_trip_s", "targets"), [(NEAR_S, []), (FAR_S, ["b"])], ids=["near", "far"])
def test_only_a_distant_voter_is_offered_leadership_while_an_entry_is_in_flight(
    round_trip_s: float, targets: list[str]
):
    """Between distant nodes some entry is nearly always in flight."""
    a = with_an_entry_in_flight(round_trip_s).members["a"].running

    a.transfer_leadership(["b"])

    assert recipients(a, TimeoutNow) == targets


def test_distant_voter_that_has_not_acknowledged_a_committed_entry_is_not_offered_leadership():
    world = with_an_entry_in_flight(FAR_S)
    a = world.members["a"].running
    deliver(world, "a", "c")
    deliver(world, "c", "a")

    a.transfer_leadership(["b"])

    assert recipients(a, TimeoutNow) == []


def test_distant_voter_that_was_not_sent_every_entry_is_not_offered_leadership():
    """It would depose the leader, and then lose the election."""
    a = with_an_entry_in_flight(FAR_S, full_link_to="b").members["a"].running

    a.transfer_leadership(["b"])

    assert recipients(a, TimeoutNow) == []


def test_distant_voter_that_ignored_an_offer_is_passed_over():
    world = with_an_entry_in_flight(FAR_S)
    a = world.members["a"].running
    a.transfer_leadership(["b", "c"])
    world.clock.seconds += 0.5

    a.transfer_leadership(["b", "c"])

    assert recipients(a, TimeoutNow) == ["b", "c"]


# --- pausing appends -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("waits", [False, True])
def test_leader_pauses_appends_for_a_voter_to_catch_up_only_on_request(waits: bool):
    """Without a pause a busy leader never finds a target, but each pause delays the renewals."""
    a = with_an_entry_in_flight(NEAR_S).members["a"].running

    a.transfer_leadership(["b"], waits=waits)

    assert a.handing_over is waits


def test_pause_ends_when_the_target_starts_its_election():
    """The former leader has to submit its renewals to the new one."""
    world = led_by_a()
    a = world.members["a"].running
    a.transfer_leadership(["b"])

    a.receive("b", RequestVote(a.term + 1, *world.members["b"].journal[-1][1:]))

    assert not a.handing_over


# --- the target ------------------------------------------------------------------------------------------------------


def test_heartbeat_neither_cancels_nor_delays_a_transfer():
    world = led_by_a()
    b = world.members["b"].running
    b.receive("a", TimeoutNow(b.term))

    b.receive("a", heartbeat_for_b(world, b.term))
    is_due = b.next_at < world.clock.seconds
    b.tick()

    assert is_due
    assert recipients(b, RequestVote) != []


def test_offer_of_a_former_leader_does_not_depose_its_successor():
    world = led_by_a()
    b = world.members["b"].running
    term = b.term
    b.receive("a", TimeoutNow(term))

    b.receive("c", heartbeat_for_b(world, term + 1))
    b.tick()

    assert (b.leader, b.term) == ("c", term + 1)
