"""`discard_unsent` when descriptors are closed or exhausted. tests/handlers/net covers the usual case."""

import socket
import sys
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from pydrm.agent.lease.fence import Fence, closable, shut
from pydrm.agent.lease.unsent import OwnSocket, discard_unsent, resets_on_close, unsent_bytes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the send queue is read by a Linux ioctl")


@pytest.fixture
def stuck() -> Iterator[socket.socket]:
    """A connection with queued data, whose peer does not read."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        with socket.create_connection(listener.getsockname()) as sock:
            sock.send(bytes(500_000), socket.MSG_DONTWAIT)
            assert unsent_bytes(sock.fileno()) > 1
            yield sock


def test_closed_socket_has_no_unsent_data():
    assert unsent_bytes(-1) == 0


def test_fenced_socket_discards_its_queued_data(stuck: socket.socket):
    """The kernel would otherwise deliver it after the next holder has connected."""
    assert shut(closable(stuck))

    assert resets_on_close(stuck)
    with pytest.raises(OSError, match="not connected"):
        stuck.getpeername()


def test_fenced_socket_without_queued_data_closes_gracefully():
    """A lost FIN is sent again, but after a lost reset the third party would still count the connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as sock:
        assert shut(closable(sock))

        assert not resets_on_close(sock)


@pytest.mark.parametrize("fast_takeover", [False, True])
def test_only_own_sockets_are_reset_at_exit_and_only_with_fast_takeover(fast_takeover: bool):
    fence = Fence(resets_at_exit=fast_takeover)
    fence.opened(7, 1, guarded=True)
    with OwnSocket() as own, socket.socket() as of_the_app:
        fence.register(7, 1, own)
        fence.register(7, 1, of_the_app)

        assert (resets_on_close(own), resets_on_close(of_the_app)) == (fast_takeover, False)


def test_data_is_discarded_when_descriptors_are_exhausted(stuck: socket.socket, monkeypatch: pytest.MonkeyPatch):
    with monkeypatch.context() as patch:
        patch.setattr("os.dup", Mock(side_effect=OSError(24, "Too many open files")))
        discard_unsent(stuck.fileno)

    assert resets_on_close(stuck)
    with pytest.raises(OSError, match="not connected"):
        stuck.getpeername()


def test_descriptor_that_its_owner_has_just_closed_is_left_alone(stuck: socket.socket):
    """The number may belong to another connection by now."""
    discard_unsent(Mock(side_effect=[stuck.fileno(), -1]))

    assert not resets_on_close(stuck)


def test_unix_socket_is_not_reset():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.send(b"queued")

        discard_unsent(ours.fileno)

        assert not resets_on_close(ours)


def test_without_ctypes_the_data_is_discarded_on_close(stuck: socket.socket, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("pydrm.agent.lease.unsent._connect", None)

    discard_unsent(stuck.fileno)

    assert resets_on_close(stuck)


@pytest.fixture
def own_pair() -> Iterator[tuple[OwnSocket, socket.socket]]:
    """pydrm's end of a connection, and the third party's, which has a small buffer."""
    with socket.create_server(("127.0.0.1", 0)) as listener, OwnSocket() as ours:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        ours.connect(listener.getsockname())
        with listener.accept()[0] as theirs:
            theirs.settimeout(10)
            yield ours, theirs


def is_reset(sock: socket.socket) -> bool:
    """Read to the end of the connection, and return whether that was a reset."""
    try:
        while sock.recv(65536):
            pass
    except ConnectionResetError:
        return True
    return False


@pytest.mark.parametrize("has_queued_data", [False, True])
def test_with_fast_takeover_a_close_resets_only_if_data_is_queued(own_pair, has_queued_data: bool):
    """That data would outlive the process, and could arrive after the next holder has connected."""
    ours, theirs = own_pair
    ours.reset_at_exit()
    if has_queued_data:
        ours.send(bytes(500_000), socket.MSG_DONTWAIT)

    ours.close()

    assert is_reset(theirs) == has_queued_data


def test_fencing_leaves_no_duplicate_that_keeps_the_connection_open(own_pair, monkeypatch: pytest.MonkeyPatch):
    ours, theirs = own_pair
    monkeypatch.setattr("pydrm.agent.lease.unsent._connect", None)
    ours.send(bytes(500_000), socket.MSG_DONTWAIT)

    assert shut(closable(ours))
    ours.close()

    assert is_reset(theirs)
