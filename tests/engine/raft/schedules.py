"""Steps and schedules of replication. Each schedule runs with its guard, and without it as a planted fault."""

import pytest
from msgspec.structs import replace

from pydrm.engine.links.frames import Append, NextIndex, decode_frame
from pydrm.engine.raft import raft
from tests.engine.raft_world import World


def led_by_a(names: str = "abc", voters: str = "") -> World:
    """Return a fully connected cluster led by node a."""
    world = World(names, voters=voters)
    world.start()
    world.elect("a")
    world.calm(0.3)
    return world


def tick(world: World, name: str, *, after_s: float = 0.0) -> None:
    """Tick once and sync the disk, without delivering messages."""
    world.clock.seconds += after_s
    world.members[name].tick()
    world.members[name].disk_catches_up()


def deliver(world: World, here: str, there: str, most: int = 1_000_000) -> int:
    """Deliver messages and sync the resulting writes."""
    arrived = world.deliver(here, there, most)
    tick(world, there)
    return arrived


def time_out(world: World, name: str) -> raft.Raft:
    """Let the election timeout of *name* expire, and return its `Raft`. Its requests stay in the outbox."""
    member = world.members[name].running
    world.clock.seconds += raft.ELECTION_TIMEOUT_MAX_S
    member.tick()
    return member


def recipients(member: raft.Raft, frame_type: type) -> list[str]:
    """Return the recipient of each frame of that type in the outbox."""
    return [peer for peer, frame in member.outbox if isinstance(frame, frame_type)]


def last_index(world: World, name: str) -> int:
    return world.members[name].journal[-1][1]


def applied(world: World, name: str) -> list[bytes]:
    return [command for _, command in world.members[name].applied]


def entries_under_way(world: World, here: str, there: str) -> list[int]:
    frames = [decode_frame(data) for data in world.in_progress[here, there]]
    return [index for frame in frames if isinstance(frame, Append) for _, index, _ in frame.entries]


def resent_in_part() -> tuple[World, list[bytes]]:
    """
    Node a sends its entries to b twice, gets them all acknowledged, and dies partway through the second transmission.

    Node c receives nothing. The entries are first lost with a link, and two heartbeats on the new link make b request
    them twice.
    """
    world = led_by_a()
    world.cut("a", "c")
    commands = [world.submit("a", b"command %d " % number + b"x" * 250) for number in range(6)]
    tick(world, "a")
    world.cut("a", "b")
    world.link("a", "b")
    tick(world, "a", after_s=0.1)  # the new link has caused the first heartbeat
    assert deliver(world, "a", "b") == 2
    assert deliver(world, "b", "a", 1) == 1
    tick(world, "a", after_s=0.1)
    assert entries_under_way(world, "a", "b") == list(range(last_index(world, "a") - 5, last_index(world, "a") + 1))
    world.deliver("a", "b")
    # The entries are in b's log; its second request is what a hears of first, and so it sends all of them again.
    world.members["a"].running._rewinds.clear()  # as if that request came too late to count as a repetition
    assert deliver(world, "b", "a", 1) == 1
    tick(world, "a", after_s=0.1)
    world.members["b"].disk_catches_up()
    tick(world, "b")
    deliver(world, "b", "a")
    assert applied(world, "a")[-6:] == commands
    deliver(world, "a", "b", 1)
    world.crash("a")
    return world, commands


@pytest.fixture
def _small_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft, "_TIMING", replace(raft._TIMING, message_bytes=400))


def after_a_long_separation() -> World:
    """
    Node a keeps appending while partitioned. The others continue without it and finally elect another leader.

    That leader starts from the end of its own log, where a's log differs, and the divergent part spans many messages.
    """
    world = led_by_a()
    world.isolate("a")
    for _ in range(50):
        world.submit("a", b"never committed %d " % world.submitted + b"x" * 200)
    tick(world, "a")
    world.elect("c")
    for _ in range(100):
        world.submit("c", b"committed %d " % world.submitted + b"x" * 200)
    world.calm(1.0)
    world.crash("c")
    world.members["c"].start()
    world.link("b", "c")
    world.elect("b")
    world.link("a", "b")
    world.link("a", "c")
    world.calm(2.0)
    return world


def answered_by_the_past() -> World:
    """
    Node a has an unreplicated entry and receives an ack that b sent to the leader of an earlier term. In that term b
    had as many entries, which have since been truncated.
    """
    world = led_by_a()
    world.isolate("a")
    world.link("a", "b")
    world.submit("a", b"only a has it")
    tick(world, "a")
    late = NextIndex(world.members["a"].running.term - 1, last_index(world, "a") + 1, reset=False, success=True)
    world.members["a"].receive("b", late)
    tick(world, "a")
    return world
