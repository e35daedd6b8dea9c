"""A leader sends an entry while it still writes it, and counts it once it is on enough disks."""

import pytest

from pydrm.engine.raft.acknowledgements import Acknowledgements
from tests.engine.raft_world import World


def leader_with_a_slow_disk(names: str) -> World:
    """Member a leads. From now on its disk writes nothing; the others' disks work."""
    world = World(names, seed=1)
    world.start()
    world.elect("a")
    world.calm(0.5)
    world.members["a"].disk_catches_up = lambda: None  # type: ignore[method-assign]
    return world


def applied(world: World, name: str, command: bytes) -> bool:
    return command in [one for _, one in world.members[name].applied]


def test_an_entry_that_a_majority_has_without_the_leader_is_committed():
    """It survives the leader, whose disk never had it."""
    world = leader_with_a_slow_disk("abc")

    command = world.submit("a")
    world.calm(0.5)
    seen = [applied(world, name, command) for name in "abc"]
    world.crash("a")
    world.calm(2.0)
    world.members["a"].start()
    del world.members["a"].disk_catches_up
    world.link("a", "b")
    world.link("a", "c")
    world.calm(2.0)

    assert seen == [True, True, True]
    assert applied(world, "a", command)
    world.verify()


def without_the_leaders_disk(names: str) -> tuple[World, bytes]:
    """Have one follower acknowledge an entry that only one more voter would need to have."""
    world = leader_with_a_slow_disk(names)
    if "c" in names:
        world.cut("a", "c")
    command = world.submit("a")
    world.calm(0.5)
    return world, command


@pytest.mark.parametrize("names", ["ab", "abc"])
def test_commit_waits_for_the_leaders_disk_when_quorum_needs_it(names: str):
    world, command = without_the_leaders_disk(names)
    before = applied(world, "a", command)

    del world.members["a"].disk_catches_up
    world.calm(0.5)

    assert before is False
    assert applied(world, "a", command)
    assert world.leaders == ["a"]


def test_the_leader_may_commit_as_soon_as_its_own_disk_makes_the_majority():
    world, _ = without_the_leaders_disk("abc")
    leader = world.members["a"]
    before = leader.running.may_commit

    del leader.disk_catches_up
    leader.disk_catches_up()

    assert (before, leader.running.may_commit) == (False, True)


def test_commit_after_the_leaders_sync_needs_no_further_acknowledgement():
    world, command = without_the_leaders_disk("ab")
    leader = world.members["a"]

    del leader.disk_catches_up
    leader.disk_catches_up()
    leader.tick()

    assert applied(world, "a", command)


def test_counting_every_ack_would_commit_before_the_leaders_sync(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(Acknowledgements, "countable", 1_000_000)

    world, command = without_the_leaders_disk("ab")

    assert applied(world, "a", command)


def test_leader_stays_while_the_only_other_voter_is_syncing():
    """Its sync takes longer than the leader's response timeout. Earlier entries are acknowledged meanwhile."""
    world = World("ab", seed=1)
    world.start()
    world.elect("a")
    world.calm(0.5)
    term = world.members["a"].running.term
    world.members["b"].disk_catches_up = lambda: None  # type: ignore[method-assign]

    command = world.submit("a")
    world.calm(5.0)
    before = applied(world, "a", command)
    del world.members["b"].disk_catches_up
    world.calm(0.5)

    assert (world.leaders, world.members["a"].running.term) == (["a"], term)
    assert before is False
    assert applied(world, "b", command)
