"""Messages and calls that reach `Raft` after their time has passed, and must have no effect."""

from pydrm.engine.disk.entries import REGULAR
from pydrm.engine.links.frames import Forward, NextIndex, TimeoutNow
from tests.engine.raft.schedules import deliver, last_index, led_by_a, tick
from tests.engine.raft_world import World


def test_follower_drops_a_forwarded_command():
    world = led_by_a()

    world.members["b"].receive("c", Forward(REGULAR + b"command"))
    world.calm(0.5)

    assert world.log == {}


def test_voter_change_without_a_leader_is_dropped():
    world = World("abc")
    world.start()

    world.change_voters("b", "c")
    world.elect("a")
    world.calm(0.5)

    assert world.log == {}


def test_leadership_is_offered_to_one_voter_at_a_time():
    leader = led_by_a().members["a"].running

    leader.transfer_leadership(["b"])
    leader.transfer_leadership(["c"])

    assert leader.outbox == [("b", TimeoutNow(leader.term))]


def test_acknowledgement_from_a_peer_that_needs_a_snapshot_commits_nothing():
    world = led_by_a()
    leader = world.members["a"].running
    world.isolate("c")
    world.submit("a")
    world.calm(0.3)
    world.members["a"].take_snapshot(tail=0)
    world.link("a", "c")
    while leader._peers.is_connected("c"):
        deliver(world, "a", "c")
        deliver(world, "c", "a")
        world.clock.seconds += 0.05
    world.submit("a")
    tick(world, "a")

    assert not leader.receive("c", NextIndex(leader.term, last_index(world, "a") + 1, reset=False, success=True))
    tick(world, "a")

    assert leader.is_leader
    assert leader.commit_index == last_index(world, "a") - 1


def test_former_leader_ignores_a_completed_snapshot():
    world = led_by_a()
    former = world.members["a"].running
    world.isolate("a")
    tick(world, "a", after_s=2.0)

    former.caught_up("c", last_index(world, "a"))

    assert not former.is_leader
    assert not former._peers.is_connected("c")
