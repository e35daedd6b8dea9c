"""`Fence`: handles are registered before they open, and their sockets can be shut down from any thread."""

import gc
import os
import socket
import ssl
import sys
import threading
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from pydrm.agent.lease.fence import SHARED, Fence, closable, shut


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


def test_handle_is_tracked_from_creation_until_close():
    fence = Fence()
    fence.opened(7, 1, guarded=True)
    fence.opened(3, 1, guarded=False)
    before = fence.tokens()

    fence.closed(7)

    assert before == [3, 7]
    assert fence.tokens() == [3]
    assert not fence.is_guarded(3)


def test_closing_a_handle_is_idempotent():
    fence = Fence()
    fence.opened(7, 1, guarded=True)

    fence.closed(7)
    fence.closed(7)

    assert fence.tokens() == []


def test_closed_handle_accepts_no_sockets(pair: tuple[socket.socket, socket.socket]):
    """A handler's thread may register a socket late, and nothing would ever unregister it."""
    ours, _ = pair
    fence = fence_with(7, ours)
    fence.closed(7)

    assert not fence.register(7, 1, ours)
    assert fence.tokens() == []


def test_fenced_socket_carries_no_more_data(pair: tuple[socket.socket, socket.socket]):
    """The peer sees EOF immediately. The owner keeps the descriptor."""
    ours, theirs = pair
    fence = fence_with(7, ours)

    fence.force_close(7)

    assert theirs.recv(100) == b""
    with pytest.raises(BrokenPipeError):
        ours.send(b"x")
    assert ours.fileno() >= 0
    assert fence.tokens() == [7]


def test_fencing_wakes_a_thread_blocked_on_the_socket(pair: tuple[socket.socket, socket.socket]):
    """close(2) would not."""
    ours, _ = pair
    fence = fence_with(7, ours)
    received: list[bytes] = []
    waiting = threading.Thread(target=lambda: received.append(ours.recv(100)))
    waiting.start()

    fence.force_close(7)
    waiting.join(timeout=10)

    assert received == [b""]


def test_single_handle_can_be_fenced(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    other, others = socket.socketpair()
    fence = fence_with(7, ours)
    with other, others:
        fence.opened(8, 1, guarded=True)
        fence.register(8, 1, other)

        fence.force_close(7)
        fence.force_close(9)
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


def test_closed_socket_does_not_count_as_guarded():
    sock = socket.socket()
    fence = fence_with(7, sock)
    assert fence.has_socket(7)

    sock.close()

    assert not fence.has_socket(7)


def test_an_incarnation_without_handles_is_forgotten_with_the_next_one(pair: tuple[socket.socket, socket.socket]):
    ours, _ = pair
    fence = fence_with(7, ours)
    fence.opened(8, 2, guarded=True)
    both = list(fence.incarnations())
    fence.closed(7)

    fence.opened(9, 3, guarded=True)

    assert both == [1, 2]
    assert list(fence.incarnations()) == [2, 3]


def test_shared_connection_does_not_count_as_a_handle(pair: tuple[socket.socket, socket.socket]):
    ours, _ = pair
    fence = Fence()

    assert fence.register(SHARED, 1, ours)
    assert fence.tokens() == []


# --- shutting one socket ---------------------------------------------------------------------------------------------


class PseudoSocket:
    """Mimics the socket of a uvloop transport: `shutdown` raises, and it does not notice a close."""

    __module__ = "uvloop.loop"

    def __init__(self, number: int) -> None:
        self._number = number

    def fileno(self) -> int:
        return self._number

    def shutdown(self, how: int) -> None:
        raise TypeError("transport sockets do not support shutdown() method")


def test_unconnected_socket_is_not_considered_fenced():
    """It can be connected afterwards."""
    with socket.socket() as sock:
        assert not shut(sock)
    assert shut(sock), "closed by now"


def test_error_on_one_socket_does_not_stop_fencing_the_others(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    fence = Fence()
    fence.opened(7, 1, guarded=True)
    pseudo = PseudoSocket(ours.fileno())
    pseudo.__class__ = type("Other", (PseudoSocket,), {"__module__": "app"})
    fence.register(7, 1, pseudo)
    fence.register(7, 1, ours)

    fence.force_close(7)

    assert theirs.recv(100) == b""


def test_uvloop_socket_is_fenced_by_descriptor_number(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair

    fence_with(7, PseudoSocket(ours.fileno())).force_close(7)

    assert theirs.recv(100) == b""


def test_the_fence_keeps_no_connection_open_that_its_owner_has_closed(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    fence = fence_with(7, PseudoSocket(ours.fileno()))

    ours.close()

    assert theirs.recv(100) == b""
    assert fence.tokens() == [7]


def test_reused_descriptor_number_is_left_alone(pair: tuple[socket.socket, socket.socket]):
    ours, _ = pair
    fence = fence_with(7, PseudoSocket(ours.fileno()))
    other, others = socket.socketpair()
    with other, others:
        os.dup2(other.fileno(), ours.fileno())

        fence.force_close(7)
        other.send(b"still here")

        assert others.recv(100) == b"still here"
    gc.collect()


def test_uvloop_socket_is_fenced_when_descriptors_are_exhausted(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
):
    ours, theirs = pair
    fence = fence_with(7, PseudoSocket(ours.fileno()))

    def fail(number: int) -> int:
        raise OSError(24, "Too many open files")

    monkeypatch.setattr("os.dup", fail)
    fence.force_close(7)

    assert theirs.recv(100) == b""
    assert ours.fileno() >= 0


@pytest.mark.skipif(sys.platform != "linux", reason="needs sockets that have an inode")
def test_a_socket_stays_guarded_after_tls_has_taken_its_descriptor(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    fence = fence_with(7, ours)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    with context.wrap_socket(ours, server_hostname="localhost", do_handshake_on_connect=False):
        fence.force_close(7)

        assert theirs.recv(100) == b""


def test_connection_reusing_a_closed_descriptor_is_not_fenced(
    pair: tuple[socket.socket, socket.socket],
):
    ours, theirs = pair
    guarded = socket.socket()
    fence = fence_with(7, guarded)

    with socket.socket(fileno=os.dup2(ours.fileno(), guarded.detach())) as other:
        fence.force_close(7)
        other.send(b"still open")

        assert theirs.recv(100) == b"still open"


def test_every_one_of_many_sockets_is_fenced():
    """Long lists are not pruned on each registration."""
    socks = [Mock(fileno=lambda: 1000) for _ in range(20)]
    fence = Fence()
    for sock in socks:
        fence.register(SHARED, 1, sock)

    fence.force_close(SHARED)

    assert [sock.shutdown.call_count for sock in socks] == [1] * 20


def test_incarnation_with_an_open_shared_socket_is_kept(pair: tuple[socket.socket, socket.socket]):
    """The watchdog has yet to shut it down."""
    fence = Fence()
    fence.register(SHARED, 1, pair[0])

    fence.opened(7, 2, guarded=True)

    assert list(fence.incarnations()) == [1, 2]


@pytest.mark.parametrize("has_descriptors", [True, False])
def test_number_that_is_reused_just_before_the_shutdown_is_left_alone(
    pair: tuple[socket.socket, socket.socket], has_descriptors: bool, monkeypatch: pytest.MonkeyPatch
):
    ours, theirs = pair
    with socket.socket() as old:
        guarded = closable(PseudoSocket(old.fileno()))
        os.dup2(ours.fileno(), old.fileno())

        with monkeypatch.context() as patch:
            if not has_descriptors:
                patch.setattr("os.dup", Mock(side_effect=OSError(24, "Too many open files")))
            guarded.shutdown(socket.SHUT_RDWR)
    ours.send(b"still open")

    assert theirs.recv(100) == b"still open"


def test_without_inodes_a_detached_descriptor_is_left_alone(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
):
    """Its number could belong to any socket."""
    ours, theirs = pair
    monkeypatch.setattr("pydrm.agent.lease.fence._inode", lambda number: (0, 0))
    guarded = closable(ours)

    with socket.socket(fileno=ours.detach()) as other:
        guarded.shutdown(socket.SHUT_RDWR)
        other.send(b"still open")

    assert guarded.fileno() == -1
    assert theirs.recv(100) == b"still open"


def test_without_inodes_a_socket_is_fenced_once_it_is_connected(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
):
    ours, theirs = pair
    monkeypatch.setattr("pydrm.agent.lease.fence._inode", lambda number: (0, 0))

    with socket.socket() as unconnected:
        assert not shut(closable(unconnected))
    assert shut(closable(ours))

    assert theirs.recv(100) == b""


def test_socket_that_is_closed_already_can_be_registered():
    """Another thread may close it at any time."""
    sock = socket.socket()
    sock.close()

    assert not fence_with(7, sock).has_socket(7)
