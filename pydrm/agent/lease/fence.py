"""
`Fence`: every handle that has to be cut when the lease ends, with its sockets.

The agent notes a handle before it can exist, and strikes it out when it is gone for certain. Readers take no lock,
because the end of a lease must not wait for a thread of the app: each change is one statement on a dictionary,
which the interpreter makes atomic, and readers copy the dictionary.
"""

from __future__ import annotations

import contextlib
import os
import socket
from asyncio.trsock import TransportSocket
from threading import Lock
from typing import Any, Protocol

from pydrm.agent.lease.unsent import discard_unsent
from pydrm.system.forks import keep_from_children

# The token of connections that several handles share. No handle has it: tokens begin at 1.
SHARED = 0

_FEW = 8


class Sock(Protocol):
    """A socket, or the object by which an event loop's transport stands for one."""

    def fileno(self) -> int: ...

    def shutdown(self, how: int, /) -> Any: ...


class Fence:
    """All methods are safe from any thread, quick, and never raise."""

    def __init__(self) -> None:
        self._writing = Lock()
        # By incarnation and token. Most handles have one socket, and a tuple without elements is no object more for
        # Python's collector to look at.
        self._handles: dict[int, dict[int, tuple[Sock, ...]]] = {}
        self._unguarded: set[int] = set()
        self._forget_at = 0
        self._calls: dict[int, tuple[str]] = {}

    # --- for the app's threads ---------------------------------------------------------------------------------------

    def opened(self, token: int, incarnation: int, *, guarded: bool) -> None:
        """
        Note that there may be a handle under *token* from now on. Call it before anything is connected.

        *guarded* means that the handler acts through guarded sockets alone: nothing is left of it when they are shut.
        """
        with self._writing:
            if not guarded:
                self._unguarded.add(token)
            self._of(incarnation).setdefault(token, ())

    def closed(self, token: int) -> None:
        """Strike the handle out: nothing is left of it."""
        with self._writing:
            for handles in self._handles.values():
                handles.pop(token, None)
            self._unguarded.discard(token)

    def register(self, token: int, incarnation: int, sock: Sock) -> bool:
        """
        Add a socket of a handle, or with the token `SHARED` one that several handles share.

        Returns False if the handle is gone. Then *sock* must not be connected.
        """
        with self._writing:
            handles = self._of(incarnation)
            others = handles.get(token, () if token == SHARED else None)
            if others is None:
                return False
            keep_from_children(sock.fileno())
            # Closed ones are forgotten: a handler may reconnect for years. Of thousands of shared ones, each time that
            # there are twice as many.
            if len(others) < _FEW or len(others) >= self._forget_at:
                others = tuple([old for old in others if old.fileno() != -1])
                self._forget_at = 2 * len(others)
            handles[token] = (*others, cuttable(sock))
            return True

    def called(self, token: int, resource: str) -> None:
        """Note that a callback of the app runs for *resource*, until `returned`."""
        # A new object, by which `SlowCalls` recognises the call.
        self._calls[token] = (resource,)

    def returned(self, token: int) -> None:
        """Note that the callback has returned."""
        self._calls.pop(token, None)

    def cut(self, token: int) -> None:
        """Shut the sockets of one handle."""
        for handles in self._handles.copy().values():
            for sock in handles.get(token, ()):
                shut(sock)

    def _of(self, incarnation: int) -> dict[int, tuple[Sock, ...]]:
        if incarnation not in self._handles:
            for older in [number for number, handles in self._handles.items() if not handles.keys() - {SHARED}]:
                if not any(sock.fileno() != -1 for sock in self._handles[older].get(SHARED, ())):
                    del self._handles[older]
            self._handles[incarnation] = {}
        return self._handles[incarnation]

    # --- for any thread, without a lock ------------------------------------------------------------------------------

    def incarnations(self) -> dict[int, dict[int, tuple[Sock, ...]]]:
        """Return the handles of each incarnation: their sockets by token. They change; copy them to go through them."""
        return self._handles.copy()

    def tokens(self) -> list[int]:
        """Return the tokens under which something may still be open."""
        return sorted(token for handles in self.incarnations().values() for token in handles.copy() if token != SHARED)

    def is_guarded(self, token: int) -> bool:
        """Whether nothing is left of the handle when its sockets are shut."""
        return token not in self._unguarded

    def calls(self) -> dict[int, tuple[str]]:
        """Return the resources for which a callback of the app runs, by token. Each call has a tuple of its own."""
        return self._calls.copy()


def shut(sock: Sock) -> bool:
    """
    Cut *sock*: nothing is sent or received on it any more, not even queued data. Return whether that stays so.

    A socket that is not connected yet can still be connected after it was shut.

    By shutdown(2), not close(2): the descriptor stays the owner's, and a thread that waits for it sees the end.
    """
    try:
        if sock.fileno() != -1:
            sock.shutdown(socket.SHUT_RDWR)
            # A simulated connection has no real descriptor.
            if isinstance(sock, (socket.socket, TransportSocket, _Numbered)):
                discard_unsent(sock.fileno)
    except Exception:  # noqa: BLE001 (a border: whatever one socket raises, the others must be cut)
        return False
    return True


def cuttable(sock: Sock) -> Sock:
    """Return *sock*, or an object that can be cut in its place."""
    # uvloop's transports give a `PseudoSocket`: its `shutdown` raises TypeError, and it does not notice when the
    # transport closes the descriptor.
    return _Numbered(sock.fileno()) if type(sock).__module__.partition(".")[0] == "uvloop" else sock


class _Numbered:
    """
    A socket that is known by the number of its descriptor.

    It keeps no descriptor of its own open: the connection would outlive the owner's close. The inode tells whether the
    number has become another file's.
    """

    __slots__ = ("_inode", "_number")

    def __init__(self, number: int) -> None:
        self._number = number
        self._inode = _inode(number)

    def fileno(self) -> int:
        return self._number if self._inode is not None and _inode(self._number) == self._inode else -1

    def shutdown(self, how: int, /) -> None:
        # Of a duplicate: its number cannot become another file's between the look and the cut.
        try:
            sock = socket.socket(fileno=os.dup(self._number))
        except OSError:
            # No descriptor is left for a duplicate. The risk is smaller than that of a connection which stays.
            self._shut_itself(how)
            return
        with sock:
            if _inode(sock.fileno()) == self._inode:
                sock.shutdown(how)

    def _shut_itself(self, how: int) -> None:
        if _inode(self._number) == self._inode:
            sock = socket.socket(fileno=self._number)
            try:
                sock.shutdown(how)
            finally:
                sock.detach()


def _inode(number: int) -> tuple[int, int] | None:
    with contextlib.suppress(OSError):
        status = os.fstat(number)
        return status.st_dev, status.st_ino
    return None
