"""
The registry of handles and sockets that must be force-closed when the lease expires.

The agent registers a handle before starting it, and removes it once it has definitely exited. Readers take no lock,
because fencing must not wait for an application thread. Each update is a single dictionary operation, which the
interpreter makes atomic, and readers copy the dictionary.
"""

import contextlib
import os
import socket
from asyncio.trsock import TransportSocket
from collections.abc import Sequence
from threading import Lock
from typing import Any, Protocol

from pydrm.agent.lease.unsent import OwnSocket, discard_unsent
from pydrm.system.forks import keep_from_children

# The token for connections shared by several handles. Real tokens start at 1.
SHARED = 0

_FEW = 8
_NAMED_MAX = 10


class Sock(Protocol):
    """A socket, or the socket wrapper provided by an event loop's transport."""

    def fileno(self) -> int: ...

    def shutdown(self, how: int, /) -> Any: ...


class Fence:
    """
    Tracks the sockets of all handles. All methods are thread-safe, fast, and never raise.

    Args:
        resets_at_exit: Whether pydrm's own sockets discard unsent data if the process dies. With `fast_takeover`, that
            data could otherwise arrive after the next holder has connected.
        exits: Whether the watchdog exits the process if an unguarded handler outlives the lease, unless `describe`
            says otherwise.

    Attributes:
        thread_waits: How many tasks are waiting for a thread that was asked to stop. Only used on the app's loop.
    """

    def __init__(self, *, resets_at_exit: bool = False, exits: bool = True) -> None:
        self.thread_waits = 0
        self._exits = exits
        self._resets_at_exit = resets_at_exit
        self._writing = Lock()
        # Keyed by incarnation and token. Most handles have one socket, and an empty tuple adds no object for the
        # garbage collector to traverse.
        self._handles: dict[int, dict[int, tuple[Sock, ...]]] = {}
        self._unguarded: set[int] = set()
        self._described: dict[int, tuple[str, bool]] = {}
        self._forget_at = 0
        self._calls: dict[int, tuple[str]] = {}

    # --- for the app's threads ---------------------------------------------------------------------------------------

    def describe(self, token: int, resource: str, *, exits: bool | None = None) -> None:
        """Record the resource of a handle that may be unguarded, and its own value for *exits*, until `forget`."""
        self._described[token] = (resource, self._exits if exits is None else exits)

    def forget(self, token: int) -> None:
        """Drop what `describe` has recorded, because the handle is gone."""
        self._described.pop(token, None)

    def opened(self, token: int, incarnation: int, *, guarded: bool) -> None:
        """
        Register a handle for *token*. Call this before connecting.

        *guarded* means that the handler only does I/O through guarded sockets, so shutting them down fences it fully.
        """
        with self._writing:
            if not guarded:
                self._unguarded.add(token)
            self._of(incarnation).setdefault(token, ())

    def exempt(self, token: int) -> None:
        """Treat a handle as guarded until it is next `opened`, because only a message callback is left of its run."""
        with self._writing:
            self._unguarded.discard(token)

    def closed(self, token: int) -> None:
        """Unregister a handle that has exited."""
        with self._writing:
            for handles in self._handles.values():
                handles.pop(token, None)
            self._unguarded.discard(token)

    def register(self, token: int, incarnation: int, sock: Sock) -> bool:
        """
        Add a socket of a handle. Use the token `SHARED` for a socket that several handles share.

        Returns False if the handle is gone. Then *sock* must not be connected.
        """
        with self._writing:
            handles = self._of(incarnation)
            others = handles.get(token, () if token == SHARED else None)
            if others is None:
                return False
            keep_from_children(sock.fileno())
            if self._resets_at_exit and isinstance(sock, OwnSocket):
                sock.reset_at_exit()
            # Prune closed sockets, because a handler may reconnect for years. There may be thousands of shared sockets,
            # so long lists are only pruned when they have doubled.
            if len(others) < _FEW or len(others) >= self._forget_at:
                others = tuple([old for old in others if old.fileno() != -1])
                self._forget_at = 2 * len(others)
            handles[token] = (*others, closable(sock))
            return True

    def called(self, token: int, resource: str) -> None:
        """Record that an application callback is running for *resource*, until `returned` is called."""
        # A new object, by which `SlowCalls` recognises the call.
        self._calls[token] = (resource,)

    def returned(self, token: int) -> None:
        """Record that the callback has returned."""
        self._calls.pop(token, None)

    def force_close(self, token: int) -> None:
        """Shut down the sockets of one handle."""
        for handles in self._handles.copy().values():
            for sock in handles.get(token, ()):
                shut(sock)

    def has_socket(self, token: int) -> bool:
        """Return whether the handle has a guarded socket of its own that isn't closed."""
        return any(sock.fileno() != -1 for handles in self.incarnations().values() for sock in handles.get(token, ()))

    def _of(self, incarnation: int) -> dict[int, tuple[Sock, ...]]:
        if incarnation not in self._handles:
            for older in [number for number, handles in self._handles.items() if not handles.keys() - {SHARED}]:
                if not any(sock.fileno() != -1 for sock in self._handles[older].get(SHARED, ())):
                    del self._handles[older]
            self._handles[incarnation] = {}
        return self._handles[incarnation]

    # --- for any thread, without a lock ------------------------------------------------------------------------------

    def incarnations(self) -> dict[int, dict[int, tuple[Sock, ...]]]:
        """Return the sockets by incarnation and token. The inner dictionaries are live; copy them before iterating."""
        return self._handles.copy()

    def tokens(self) -> list[int]:
        """Return the tokens under which something may still be open."""
        return sorted(token for handles in self.incarnations().values() for token in handles.copy() if token != SHARED)

    def is_guarded(self, token: int) -> bool:
        """Return whether shutting down the handle's sockets is enough to fence it."""
        return token not in self._unguarded

    def needs_exit(self, token: int) -> bool:
        """Return whether the process exits if the handle outlives the lease."""
        return self._described.get(token, ("", self._exits))[1] and token in self._unguarded

    def names(self, tokens: Sequence[int]) -> str:
        """Return the first few *tokens* and their resources, for a message."""
        named = tokens[:_NAMED_MAX]
        resources = [repr(one[0]) for token in named if (one := self._described.get(token)) is not None]
        return (f"resources {', '.join(resources)}; " if resources else "") + f"tokens {', '.join(map(str, named))}"

    def calls(self) -> dict[int, tuple[str]]:
        """Return the resources with a running callback, by token. Each call is a distinct tuple object."""
        return self._calls.copy()


def shut(sock: Sock) -> bool:
    """
    Shut down *sock* so that nothing more is sent or received, including queued data. Return whether this is final.

    It isn't final for a socket that isn't connected yet, which can still connect afterwards.

    This uses shutdown(2) rather than close(2), so the owner keeps the descriptor and a blocked thread sees EOF.
    """
    try:
        if sock.fileno() != -1:
            sock.shutdown(socket.SHUT_RDWR)
            # A simulated connection has no real descriptor.
            if isinstance(sock, (socket.socket, TransportSocket, _Numbered)):
                discard_unsent(sock.fileno)
    except Exception:  # noqa: BLE001 (one failing socket must not keep the others open)
        return False
    return True


def closable(sock: Sock) -> Sock:
    """Return *sock*, or a substitute that `shut` can operate on."""
    if isinstance(sock, socket.socket):
        return _Detachable(sock)
    # uvloop's transports give a `PseudoSocket`: its `shutdown` raises TypeError, and it does not notice when the
    # transport closes the descriptor.
    return _Numbered(sock.fileno()) if type(sock).__module__.partition(".")[0] == "uvloop" else sock


class _Numbered:
    """
    A socket identified by its file descriptor number.

    It doesn't keep a duplicate descriptor, which would keep the connection alive after the owner closes it. The inode
    is used to detect that the number was reused for another file.
    """

    __slots__ = ("_inode", "_number")

    def __init__(self, number: int) -> None:
        self._number = number
        self._inode = _inode(number)

    def fileno(self) -> int:
        return self._number if self._inode is not None and _inode(self._number) == self._inode else -1

    def shutdown(self, how: int, /) -> None:
        # Use a duplicate, whose number can't be reused between the check and the shutdown.
        try:
            sock = socket.socket(fileno=os.dup(self._number))
        except OSError:
            # Out of file descriptors. The race is a smaller risk than leaving the connection open.
            self._shutdown_if_same_socket(how)
            return
        with sock:
            if _inode(sock.fileno()) == self._inode:
                sock.shutdown(how)

    def _shutdown_if_same_socket(self, how: int) -> None:
        if _inode(self._number) == self._inode:
            sock = socket.socket(fileno=self._number)
            try:
                sock.shutdown(how)
            finally:
                sock.detach()


class _Detachable(_Numbered):
    """A socket object, or its descriptor once another object has taken that over, as `SSLContext.wrap_socket` does."""

    __slots__ = ("_sock",)

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock.fileno())
        self._sock = sock
        # On a system whose sockets have no inode, a reused number would be mistaken for this socket.
        if self._inode is not None and not self._inode[1]:
            self._inode = None

    def fileno(self) -> int:
        # The object comes first because it needs no system call, and a lease may end with thousands of sockets.
        number = self._sock.fileno()
        return number if number != -1 else super().fileno()

    def shutdown(self, how: int, /) -> None:
        try:
            # `SSLSocket.shutdown` first turns TLS off, so another thread could send plain text in between.
            socket.socket.shutdown(self._sock, how)
        except OSError:
            if self._sock.fileno() != -1:
                raise
            if self._inode is not None:
                super().shutdown(how)


def _inode(number: int) -> tuple[int, int] | None:
    with contextlib.suppress(OSError):
        status = os.fstat(number)
        return status.st_dev, status.st_ino
    return None
