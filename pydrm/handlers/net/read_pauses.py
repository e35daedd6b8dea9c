"""
`ReadPauses`: tells whether a connection is behind its server, because reading has paused and not caught up since.

The length of a queue cannot tell that. A callback that takes batches has a long queue although it keeps up, and a queue
is empty for a moment whenever reading resumes, while megabytes wait in the socket and at the server.
"""

import asyncio
import contextlib
import fcntl
import sys
import termios
from typing import Any, cast

from pydrm.system.undocumented import provides

# After a pause, the server needs a few round trips to send what it has held back. It gets as long as the pause has
# lasted, up to this, so a feed that only pauses briefly is soon known to keep up.
_REFILL_MAX_S = 0.5

# One read takes this much from the socket, and a live feed may send as much before the next.
_UNREAD_BYTES_MIN = 32 * 1024


class ReadPauses:
    __slots__ = ("_had_little_unread", "_paused_at", "_refills")

    def __init__(self) -> None:
        self._paused_at: float | None = None
        # The number of pauses after which the server may still be sending what it has held back.
        self._refills = 0
        # Whether the previous check found no more than one read takes.
        self._had_little_unread = False

    def record_pause(self) -> None:
        """Record that the transport has stopped reading. Idempotent."""
        if self._paused_at is None:
            self._paused_at = asyncio.get_running_loop().time()

    def record_resume(self) -> None:
        """Record that it reads again. Idempotent."""
        if self._paused_at is None:
            return
        loop = asyncio.get_running_loop()
        # Unlike a deadline, a timer cannot expire before a busy loop has read from the socket.
        loop.call_later(min(loop.time() - self._paused_at, _REFILL_MAX_S), self._end_refill)
        self._refills += 1
        self._paused_at = None

    def is_behind(self, transport: asyncio.BaseTransport | None) -> bool:
        """
        Return whether older messages may still wait in the socket of *transport*, or at its server.

        Let the event loop read before calling this again.
        """
        # A quick callback on a busy loop empties the queue after each read, so reading can be behind without a pause.
        unread_bytes = _unread_bytes(transport)
        if self._paused_at is not None or self._refills or unread_bytes >= _UNREAD_BYTES_MIN:
            self._had_little_unread = False
            return True
        # A few bytes may be the end of a backlog. After one more read, they can only be new messages.
        may_be_old = unread_bytes > 0 and not self._had_little_unread
        self._had_little_unread = True
        return may_be_old

    def _end_refill(self) -> None:
        self._refills -= 1


def read_to_the_end(transport: asyncio.BaseTransport | None) -> None:
    """
    On uvloop, keep a TLS *transport* from reading its socket while it still has bytes to pass on.

    A paused one reads 256 KiB ahead, and uvloop discards those bytes if it meets the end of the connection there.
    asyncio keeps them, and must read ahead: it then stops writing to a closed server, whose reset would discard them.
    """
    if transport is None or isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop):
        return
    # A closed transport may have lost its attributes.
    with contextlib.suppress(AttributeError):
        otherwise = "the last messages before a server closes a TLS connection can be lost"
        if transport.get_extra_info("ssl_object") and provides(transport, "set_read_buffer_limits", otherwise):
            cast("Any", transport).set_read_buffer_limits(high=1, low=0)


def _unread_bytes(transport: asyncio.BaseTransport | None) -> int:
    if transport is None or transport.is_closing() or (sock := transport.get_extra_info("socket")) is None:
        return 0
    with contextlib.suppress(OSError, ValueError):
        return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
    return 0
