"""`PendingConnections`: limits on the number, lifetime and per-host rate of untrusted connections."""

import asyncio

import pytest

from pydrm.engine.links import pending
from pydrm.engine.links.pending import PendingConnections
from tests.engine.loops import on_a_loop


class Guest:
    """A link as seen by `PendingConnections`."""

    def __init__(self, host: str, dialled: str = "") -> None:
        self.host = host
        self.dialled = dialled
        self.aborted = False

    def abort(self) -> None:
        self.aborted = True


def arrive(room: PendingConnections, *hosts: str, now: float = 0.0) -> list[Guest]:
    guests = [Guest(host) for host in hosts]
    for guest in guests:
        assert room.admit(guest, now)
    return guests


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending, "_PENDING_MAX", 4)


@on_a_loop
async def test_host_with_the_most_pending_connections_loses_its_oldest():
    """A host with many connections cannot evict another host's only one."""
    room = PendingConnections()
    guests = arrive(room, "peer", "crowd", "crowd", "crowd", "other", "crowd")

    assert [guest.aborted for guest in guests] == [False, True, True, False, False, False]
    assert len(room) == 4


@on_a_loop
async def test_oldest_connection_is_evicted_on_a_tie():
    """It has had the most time."""
    room = PendingConnections()
    guests = arrive(room, "a", "b", "c", "d", "e")

    assert [guest.aborted for guest in guests] == [True, False, False, False, False]


@on_a_loop
async def test_dialled_connections_are_not_counted_and_never_closed_for_others():
    """This node has dialled them itself."""
    room = PendingConnections()
    dialled = [Guest("peer", dialled=name) for name in "abcdefgh"]
    for guest in dialled:
        assert room.admit(guest, 0.0)
    guests = arrive(room, "x", "x", "x", "x", "x")

    assert not any(guest.aborted for guest in dialled)
    assert [guest.aborted for guest in guests] == [True, False, False, False, False]


@on_a_loop
async def test_each_connection_has_one_overall_deadline(monkeypatch: pytest.MonkeyPatch):
    """A connection that leaves before its deadline is not aborted."""
    monkeypatch.setattr(pending, "_HANDSHAKE_TIMEOUT_S", 0.01)
    room = PendingConnections()
    stays, leaves = arrive(room, "a", "b")
    room.leave(leaves)
    room.leave(leaves)
    await asyncio.sleep(0.1)

    assert (stays.aborted, leaves.aborted) == (True, False)


@on_a_loop
async def test_repeatedly_connecting_host_is_rate_limited_alone():
    """The limit is a burst of 64, then 32 per second."""
    room = PendingConnections()
    admitted = [room.admit(Guest("crowd"), 0.0) for _ in range(100)]
    arrive(room, "peer")
    later = [room.admit(Guest("crowd"), 10.0) for _ in range(100)]
    steadily = [room.admit(Guest("crowd"), 20.0 + number / 30) for number in range(300)]

    assert admitted == [True] * 64 + [False] * 36
    assert later == [True] * 64 + [False] * 36
    assert all(steadily)


@on_a_loop
async def test_memory_is_bounded_for_any_number_of_hosts():
    """An IPv6 client can use very many addresses."""
    room = PendingConnections()
    for number in range(5000):
        room.admit(Guest(f"host {number}"), number / 1000)
    for _ in range(100):
        room.admit(Guest("crowd"), 5.0)

    assert len(room._full_at) <= 1024
    assert not room.admit(Guest("crowd"), 5.0)
