"""
Data that a TCP socket has accepted and its peer has not acknowledged. Linux only; elsewhere none is ever reported.

After shutdown(2) or close(2) the kernel keeps retransmitting it, for minutes if packets are dropped. It would then
reach the third party after the next holder has connected.
"""

import contextlib
import fcntl
import os
import socket
import struct
import sys
import termios
from collections.abc import Callable

_NO_LINGER = struct.pack("ii", 1, 0)
_LINGER = struct.pack("ii", 0, 0)
_AF_UNSPEC_ADDRESS = bytes(16)

# Loaded now: the thread that ends a lease must not wait for an import. Python's own `connect` rejects AF_UNSPEC.
_connect: Callable[[int, bytes, int], int] | None = None
with contextlib.suppress(ImportError, OSError, AttributeError):
    import ctypes

    _connect = ctypes.CDLL(None).connect


class OwnSocket(socket.socket):
    """A socket that pydrm itself opens and closes, so that it can tell a close from the death of the process."""

    __slots__ = ("_resets",)

    def reset_at_exit(self) -> None:
        """Have the kernel discard unsent data and reset the connection if the process exits before closing it."""
        self.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self._resets = True

    def close(self) -> None:
        if getattr(self, "_resets", False) and unsent_bytes(self.fileno()) <= 1:
            close_gracefully(self)
        super().close()


def resets_on_close(sock: socket.socket) -> bool:
    """Return whether closing *sock* would reset its connection. Raises OSError."""
    return sock.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, len(_NO_LINGER)) == _NO_LINGER


def close_gracefully(sock: socket.socket) -> None:
    """Undo `OwnSocket.reset_at_exit`. *sock* must have no unsent data, which would outlive the process."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER)


def unsent_bytes(descriptor: int) -> int:
    """Return the size of the socket's send queue (SIOCOUTQ, tcp(7)). A FIN counts as one byte."""
    if sys.platform == "linux" and descriptor != -1:
        with contextlib.suppress(OSError):
            return int.from_bytes(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def discard_unsent(fileno: Callable[[], int]) -> None:
    """
    Reset a connection that was shut down, if data is still queued. The descriptor stays open. Raises OSError.

    Without queued data the FIN is left alone: it is retransmitted if it is lost, and a reset is not.

    Args:
        fileno: Returns the descriptor, or -1 once its owner has closed it, which another thread may do at any time.
    """
    descriptor = fileno()
    if unsent_bytes(descriptor) <= 1:
        return
    try:
        # The number of a duplicate cannot be reused for another connection meanwhile.
        own = os.dup(descriptor)
    except OSError:
        own = descriptor  # no descriptor is left
    try:
        if fileno() == descriptor:
            _reset(own)
    finally:
        if own != descriptor:
            os.close(own)


def _reset(descriptor: int) -> None:
    sock = socket.socket(fileno=descriptor)
    try:
        if sock.family in (socket.AF_INET, socket.AF_INET6) and sock.type == socket.SOCK_STREAM:
            # SO_LINGER takes effect only at close(2), and the owner's event loop may be blocked. Connecting to
            # AF_UNSPEC drops the queue at once (connect(2)).
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            if _connect is not None:
                _connect(descriptor, _AF_UNSPEC_ADDRESS, len(_AF_UNSPEC_ADDRESS))
    finally:
        sock.detach()
