"""
`Fence`: handles are known before they can exist, and their sockets can be cut from any thread.
"""

from __future__ import annotations

import gc
import os
import socket
import ssl
import sys
import threading
from collections.abc import Iterator

import pytest

from pydrm.agent.lease.fence import SHARED, Fence, shut


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Our end of a connection, and the third party's."""
    ours, theirs = socket.socketpair()
    theirs.settimeout(10)
    with ours, theirs:
        yield ours, theirs


def fence_with(token: int, sock: object, incarnation: int = 1) -> Fence:
    fence = Fence()
    fence.opened(token, incarnation, guarded=True)
    assert fence.register(token, incarnation, sock)
    return fence


def test_a_handle_counts_from_before_it_has_a_socket_until_it_is_closed():
    fence = Fence()
    fence.opened(7, 1, guarded=True)
    fence.opened(3, 1, guarded=False)
    before = fence.tokens()

    fence.closed(7)

    assert before == [3, 7]
    assert fence.tokens() == [3]
    assert not fence.is_guarded(3)


def test_a_handle_that_is_closed_twice_is_gone_once():
    fence = Fence()
    fence.opened(7, 1, guarded=True)

    fence.closed(7)
    fence.closed(7)

    assert fence.tokens() == []


def test_a_handle_that_is_closed_gets_no_socket_any_more(pair: tuple[socket.socket, socket.socket]):
    """A thread of the handler's may be late; nothing would ever strike its socket out."""
    ours, _ = pair
    fence = fence_with(7, ours)
    fence.closed(7)

    assert not fence.register(7, 1, ours)
    assert fence.tokens() == []


def test_a_socket_that_is_cut_carries_nothing_any_more(pair: tuple[socket.socket, socket.socket]):
    """The other side sees the end at once. The descriptor stays its owner's."""
    ours, theirs = pair
    fence = fence_with(7, ours)

    fence.cut(7)

    assert theirs.recv(100) == b""
    with pytest.raises(BrokenPipeError):
        ours.send(b"x")
    assert ours.fileno() >= 0
    assert fence.tokens() == [7]


def test_cutting_wakes_a_thread_that_waits_for_the_socket(pair: tuple[socket.socket, socket.socket]):
    """close(2) would not."""
    ours, _ = pair
    fence = fence_with(7, ours)
    received: list[bytes] = []
    waiting = threading.Thread(target=lambda: received.append(ours.recv(100)))
    waiting.start()

    fence.cut(7)
    waiting.join(timeout=10)

    assert received == [b""]


def test_one_handle_is_cut_alone(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    other, others = socket.socketpair()
    fence = fence_with(7, ours)
    with other, others:
        fence.opened(8, 1, guarded=True)
        fence.register(8, 1, other)

        fence.cut(7)
        fence.cut(9)
        other.send(b"still here")

        assert theirs.recv(100) == b""
        assert others.recv(100) == b"still here"


def test_sockets_that_are_closed_are_forgotten_when_the_next_one_comes():
    """A handler may reconnect for years."""
    fence = Fence()
    fence.opened(7, 1, guarded=True)
    for _ in range(3):
        with socket.socket() as sock:
            fence.register(7, 1, sock)
            fence.register(SHARED, 1, sock)

    assert [len(socks) for socks in fence.incarnations()[1].values()] == [1, 1]


def test_an_incarnation_without_handles_is_forgotten_with_the_next_one(pair: tuple[socket.socket, socket.socket]):
    ours, _ = pair
    fence = fence_with(7, ours)
    fence.opened(8, 2, guarded=True)
    both = list(fence.incarnations())
    fence.closed(7)

    fence.opened(9, 3, guarded=True)

    assert both == [1, 2]
    assert list(fence.incarnations()) == [2, 3]


def test_a_shared_connection_is_no_handle(pair: tuple[socket.socket, socket.socket]):
    ours, _ = pair
    fence = Fence()

    assert fence.register(SHARED, 1, ours)
    assert fence.tokens() == []


# --- shutting one socket ---------------------------------------------------------------------------------------------


class PseudoSocket:
    """What uvloop's transports give for their socket: its `shutdown` raises, and it does not notice a close."""

    __module__ = "uvloop.loop"

    def __init__(self, number: int) -> None:
        self._number = number

    def fileno(self) -> int:
        return self._number

    def shutdown(self, how: int) -> None:
        raise TypeError("transport sockets do not support shutdown() method")


def test_a_socket_that_is_not_connected_yet_is_not_cut_for_good():
    """It can be connected afterwards."""
    with socket.socket() as sock:
        assert not shut(sock)
    assert shut(sock), "closed by now"


def test_whatever_a_socket_raises_the_others_are_cut(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    fence = Fence()
    fence.opened(7, 1, guarded=True)
    pseudo = PseudoSocket(ours.fileno())
    pseudo.__class__ = type("Other", (PseudoSocket,), {"__module__": "app"})
    fence.register(7, 1, pseudo)
    fence.register(7, 1, ours)

    fence.cut(7)

    assert theirs.recv(100) == b""


def test_a_socket_of_uvloop_is_cut_by_the_number_of_its_descriptor(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair

    fence_with(7, PseudoSocket(ours.fileno())).cut(7)

    assert theirs.recv(100) == b""


def test_the_fence_keeps_no_connection_open_that_its_owner_has_closed(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    fence = fence_with(7, PseudoSocket(ours.fileno()))

    ours.close()

    assert theirs.recv(100) == b""
    assert fence.tokens() == [7]


def test_a_number_that_has_become_another_socket_is_left_alone(pair: tuple[socket.socket, socket.socket]):
    ours, _ = pair
    fence = fence_with(7, PseudoSocket(ours.fileno()))
    other, others = socket.socketpair()
    with other, others:
        os.dup2(other.fileno(), ours.fileno())

        fence.cut(7)
        other.send(b"still here")

        assert others.recv(100) == b"still here"
    gc.collect()


def test_a_socket_of_uvloop_is_cut_also_where_no_descriptor_is_left(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
):
    ours, theirs = pair
    fence = fence_with(7, PseudoSocket(ours.fileno()))

    def fail(number: int) -> int:
        raise OSError(24, "Too many open files")

    monkeypatch.setattr("os.dup", fail)
    fence.cut(7)

    assert theirs.recv(100) == b""
    assert ours.fileno() >= 0


@pytest.mark.skipif(sys.platform != "linux", reason="needs sockets that have an inode")
def test_a_socket_stays_guarded_after_tls_has_taken_its_descriptor(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    fence = fence_with(7, ours)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    with context.wrap_socket(ours, server_hostname="localhost", do_handshake_on_connect=False):
        fence.cut(7)

        assert theirs.recv(100) == b""


def test_a_connection_that_reuses_the_descriptor_of_a_closed_socket_is_not_cut(
    pair: tuple[socket.socket, socket.socket],
):
    ours, theirs = pair
    guarded = socket.socket()
    fence = fence_with(7, guarded)

    with socket.socket(fileno=os.dup2(ours.fileno(), guarded.detach())) as other:
        fence.cut(7)
        other.send(b"still open")

        assert theirs.recv(100) == b"still open"
