"""Schedules with snapshots and voter changes. Each runs with its guard, and without it as a planted fault."""

from pydrm.engine.links.frames import SnapshotOffer
from tests.engine.raft_world import World


def led_by_a(names: str = "abc", voters: str = "") -> World:
    """Return a fully connected cluster led by node a."""
    world = World(names, voters=voters)
    world.start()
    world.elect("a")
    world.calm(0.3)
    return world


def submit(world: World, count: int) -> list[bytes]:
    """Submit commands and have every connected node apply them."""
    commands = [world.submit("a") for _ in range(count)]
    world.calm(0.5)
    return commands


def offered_what_it_must_not_commit() -> World:
    """Node b has unacknowledged entries of its own, and the new leader c offers it a snapshot."""
    world = led_by_a()
    submit(world, 3)
    world.isolate("a")
    world.elect("b")
    world.isolate("b")
    for _ in range(5):
        world.submit("b")
    world.members["b"].tick()
    world.members["b"].disk_catches_up()
    world.link("a", "c")
    world.elect("c")
    for _ in range(2):
        world.submit("c")
    for _ in range(20):
        world.clock.seconds += 0.05
        for name in "ac":
            world.members[name].tick()
            world.members[name].disk_catches_up()
        world.deliver("a", "c")
        world.deliver("c", "a")
    world.members["c"].take_snapshot(tail=0)
    newest = world.members["c"].snapshots[-1]
    world.members["b"].running.record_leader("c", world.members["c"].running.term)
    assert not world.members["b"].running.holds(newest.index, newest.term)
    world.members["b"].running.tick()
    return world


def restarted_after_a_snapshot_in_the_middle_of_its_log() -> World:
    """The snapshot is on disk, and the log goes on after it: b has acknowledged all of that."""
    world = led_by_a()
    submit(world, 5)
    for name in "abc":
        world.members[name].take_snapshot(tail=0)
    submit(world, 5)
    for name in "abc":
        world.crash(name)
    for name in "bc":
        world.start(name)
    world.calm(3.0)
    return world


def offered_what_its_log_goes_beyond() -> World:
    """Node b was restarted, so that it does not know what is committed; its log has more than the snapshot of a."""
    world = led_by_a()
    submit(world, 5)
    world.members["a"].take_snapshot(tail=0)
    submit(world, 5)
    snapshot = world.members["a"].snapshots[-1]
    world.crash("b")
    world.members["b"].start()
    b = world.members["b"].running
    b._core.commit_index = b._committed = 1
    term = world.members["a"].running.term
    world.members["b"].receive("a", SnapshotOffer(term, snapshot.index, snapshot.term, 0))
    return world


def grown_to_five_and_two_are_back() -> World:
    """Grow from three voters to five, one by one. After a cluster-wide power loss, two of the first three return."""
    world = led_by_a("abcde", voters="abc")
    for voter in "de":
        world.change_voters("a", voter)
        world.calm(1.0)
    assert world.members["a"].voters == list("abcde")
    for name in "abcde":
        world.crash(name)
    world.start("a", "b")
    return world


def ever_led(world: World) -> bool:
    """Whether anybody is elected within a while."""
    for _ in range(100):
        world.calm(0.05)
        if world.leaders:
            return True
    return False
