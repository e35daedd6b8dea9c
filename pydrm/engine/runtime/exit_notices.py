"""
Exit notices: proof from a peer's kernel that its process has exited. Linux only; decision 0035 has the argument.

The watched process opens an idle TCP connection to a watcher, and both kernels sign its segments (TCP_MD5SIG, RFC
2385). The watched process never closes its end gracefully, so a signed FIN means that it is gone. No proxy or NAT can
create or forward one.

    Rule 1.  The watched end is also parked in a socket pair, so that the kernel closes it after all other descriptors,
             and mapped into memory, so that it stays open as long as the process or any fork of it can run.
    Rule 2.  Both ends check that their kernel implements signatures. gVisor accepts the option and ignores it.
    Rule 3.  The watcher signs and then sends a challenge. The watched process answers with a token once it has signed,
             parked and mapped its end. Only a FIN after that token is a notice; a reset never is.
    Rule 4.  Either end gives a connection up with a reset. There is one connection for each pair of processes.
    Rule 5.  A fork that is older than the connection does not keep it open. So no token is sent while such a fork may
             have a valid copy of the lease.
"""

import asyncio
import contextlib
import errno
import math
import mmap
import os
import secrets
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import cache
from hashlib import blake2b
from typing import Any, Protocol

from pydrm.system.address import split_address
from pydrm.system.dns import resolve
from pydrm.system.forks import keep_from_children

KEY_BYTES = 32
TOKEN_TIMEOUT_S = 2.0
UNSIGNED = "signed TCP segments do not get through; a NAT, proxy or firewall may be in between"

_TCP_MD5SIG = 14
_ESTABLISHED, _CLOSE_WAIT = 1, 8
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)
_FIN_ON_CLOSE = struct.pack("ii", 0, 0)
# Keepalive probes refresh the state of firewalls, and end a connection whose other host is gone.
_KEEPALIVE_S = 10
_KEEPALIVE_PROBES = 3
_CONNECT_TIMEOUT_S = 10.0
_ACCEPT_RETRY_S = 0.02
_AFTER_FORK_S = 0.01  # a timer may fire slightly early

_Callback = Callable[[], None]


class ExitNotices(Protocol):
    """
    The exit notices of one run of a node, in both directions.

    Attributes:
        unsupported: Why this host can neither send nor verify notices, or "".
        withdrawn: The reason that was given to `withdraw`, or "".
        lease_s: Returns how long a copy of this node's lease can stay valid.
    """

    unsupported: str
    withdrawn: str
    lease_s: Callable[[], float]

    async def offer(self, address: str, watcher: str, announce: Callable[[str, bytes], None], ready: _Callback) -> None:
        """
        Let the process *watcher*, which listens at *address*, watch this one. The offer outlasts a cancellation.

        Returns, or raises OSError, once the connection has ended.

        Args:
            announce: Must pass the connection's source address and key to the watcher, for its `watch`.
            ready: Called when the token has been sent.
        """

    async def watch(
        self, accept: Callable[[], socket.socket | None], key: bytes, ready: _Callback, exited: _Callback
    ) -> None:
        """
        Watch the process that made an offer. Returns, or raises OSError, once the connection has ended.

        Args:
            accept: Returns the connection once it has arrived.
            ready: Called when the token has arrived.
            exited: Called when the process is certainly gone.
        """

    def withdraw(self, reason: str) -> None:
        """Ensure that no notice is sent when this process exits. Permanent and thread-safe."""


class KernelNotices:
    """The `ExitNotices` of a real host."""

    def __init__(self) -> None:
        self.unsupported = _probe()
        self.withdrawn = ""
        self.lease_s: Callable[[], float] = lambda: 0.0

    async def offer(self, address: str, watcher: str, announce: Callable[[str, bytes], None], ready: _Callback) -> None:
        if (wait_s := self._forks_act_s()) > 0:
            await asyncio.sleep(wait_s + _AFTER_FORK_S)
        key = secrets.token_bytes(KEY_BYTES)
        with await _connect(address) as sock:
            _sign(sock, key)
            announce("{}:{}".format(*sock.getsockname()), key)
            # This also empties the receive queue. With unread data, the kernel would send a reset at exit.
            await _receive(sock, _derived(key, b"challenge"))
            with _lock:
                _release(lambda pair, end: pair == (self, watcher) or not end.is_connected())
                if self.withdrawn or self.unsupported:
                    return
                _ends[self, watcher] = _WatchedEnd(sock)
                if self._forks_act_s() > 0:  # checked after the mapping, which every later fork inherits
                    _ends.pop((self, watcher)).release()
                    raise OSError("the process has forked within the last lease_ttl")
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _FIN_ON_CLOSE)
                sock.send(_derived(key, b"token"))
            ready()
            with contextlib.suppress(OSError):
                await asyncio.get_running_loop().sock_recv(sock, 1)
            with _lock:
                _release(lambda pair, end: pair == (self, watcher))

    async def watch(
        self, accept: Callable[[], socket.socket | None], key: bytes, ready: _Callback, exited: _Callback
    ) -> None:
        async with asyncio.timeout(TOKEN_TIMEOUT_S):
            while (sock := accept()) is None:  # noqa: ASYNC110 (rare: the offer has overtaken its connection)
                await asyncio.sleep(_ACCEPT_RETRY_S)
        with sock:
            _prepare(sock)
            _sign(sock, key)
            sock.send(_derived(key, b"challenge"))
            await _receive(sock, _derived(key, b"token"))
            ready()
            is_eof = not await asyncio.get_running_loop().sock_recv(sock, 1)
            if is_eof and _state(sock) == _CLOSE_WAIT and not self.unsupported:
                exited()

    def withdraw(self, reason: str) -> None:
        with _lock:
            self.withdrawn = self.withdrawn or reason
            _release(lambda pair, end: pair[0] is self)

    def _forks_act_s(self) -> float:
        """Return how much longer the existing forks may believe that they have the lease (rule 5)."""
        return _forked_at + self.lease_s() - time.monotonic()


async def _connect(address: str) -> socket.socket:
    for family, target in await resolve(*split_address(address)):
        with contextlib.suppress(OSError), contextlib.ExitStack() as closing:
            sock = closing.enter_context(socket.socket(family))
            _prepare(sock)
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await asyncio.get_running_loop().sock_connect(sock, target)
            closing.pop_all()
            return sock
    raise OSError(f"cannot connect to {address}")


async def _receive(sock: socket.socket, expected: bytes) -> None:
    """Wait for *expected*. Anything before it is skipped, such as the Hello that a node sends on each connection."""
    tail = b""
    try:
        async with asyncio.timeout(TOKEN_TIMEOUT_S):
            while tail != expected:
                data = await asyncio.get_running_loop().sock_recv(sock, 4096)
                if not data:
                    raise ConnectionResetError("the connection was closed")
                tail = (tail + data)[-len(expected) :]
    except TimeoutError:
        raise TimeoutError(UNSIGNED) from None


# --- the watched end -------------------------------------------------------------------------------------------------


class _WatchedEnd:
    """
    Three references to a connection: a descriptor, a parked descriptor and a mapping (rule 1).

    None is a Python object, so that neither the garbage collector nor interpreter shutdown closes it. The app may close
    the descriptors and reuse their numbers, so they are identified by inode.
    """

    def __init__(self, sock: socket.socket) -> None:
        sender, keeper = socket.socketpair()
        with sender, keeper, sock.dup() as own:
            socket.send_fds(sender, [b"."], [sock.fileno()])
            self._inodes = {one.fileno(): os.fstat(one.fileno()) for one in (own, keeper)}
            self._mapping = _map(sock)
            self._own, self._keeper = own.detach(), keeper.detach()
        # Forks inherit the mapping only.
        keep_from_children(self._own)
        keep_from_children(self._keeper)

    def is_connected(self) -> bool:
        """Return False only if the connection has certainly ended."""
        with contextlib.suppress(OSError), self._socket() as sock:
            return _state(sock) == _ESTABLISHED
        return True

    def release(self) -> None:
        """Reset the connection. If its descriptor is lost, keep the mapping, because unmapping would send a FIN."""
        with contextlib.suppress(OSError):
            with self._socket() as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            _libc().munmap(self._mapping, mmap.PAGESIZE)
            for descriptor in filter(self._is_mine, self._inodes):
                os.close(descriptor)

    def _is_mine(self, descriptor: int) -> bool:
        return os.path.samestat(os.fstat(descriptor), self._inodes[descriptor])

    @contextlib.contextmanager
    def _socket(self) -> Iterator[socket.socket]:
        if not self._is_mine(self._own):
            raise OSError(errno.EBADF, "the descriptor was closed")
        sock = socket.socket(fileno=self._own)
        try:
            yield sock
        finally:
            sock.detach()


_Pair = tuple[KernelNotices, str]

# Per process, because a connection outlives a node that fails: its notice is still due when the process exits.
_ends: dict[_Pair, _WatchedEnd] = {}
_lock = threading.Lock()
_forked_at = -math.inf


def _release(is_obsolete: Callable[[_Pair, _WatchedEnd], bool]) -> None:
    for pair, end in list(_ends.items()):
        if is_obsolete(pair, end):
            del _ends[pair]
            end.release()


def _record_fork() -> None:
    global _forked_at
    _forked_at = time.monotonic()


def _forget_parent() -> None:
    global _lock, _forked_at
    _lock = threading.Lock()  # a thread that does not exist in the child may hold it
    _forked_at = -math.inf
    _ends.clear()


os.register_at_fork(before=_record_fork, after_in_child=_forget_parent)


# --- system calls ----------------------------------------------------------------------------------------------------


def _probe() -> str:
    """Return why this kernel is unsuitable, or "" (rule 2)."""
    if sys.platform != "linux":
        return "it requires Linux"
    try:
        with socket.socket() as sock:
            _libc().munmap(_map(sock), mmap.PAGESIZE)
            _set_key(sock, "127.0.0.1", b"")  # deletes a key that was never set
    except (OSError, ImportError) as error:
        if isinstance(error, OSError) and error.errno == errno.ENOENT:
            return ""
        return f"the kernel cannot sign or map TCP connections ({error})"
    return "the kernel ignores TCP signatures"


def _prepare(sock: socket.socket) -> None:
    keep_from_children(sock.fileno())
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _KEEPALIVE_PROBES)


def _sign(sock: socket.socket, key: bytes) -> None:
    """Sign all further segments of *sock* with *key*, and accept only signed ones."""
    _set_key(sock, sock.getpeername()[0], key)


def _set_key(sock: socket.socket, host: str, key: bytes) -> None:
    # struct tcp_md5sig in linux/tcp.h. It starts with a sockaddr_in or sockaddr_in6, whose port is unused.
    prefix = struct.pack("H2x" if sock.family == socket.AF_INET else "H6x", sock.family)
    peer = prefix + socket.inet_pton(sock.family, host.partition("%")[0])
    sock.setsockopt(socket.IPPROTO_TCP, _TCP_MD5SIG, struct.pack("128s2xH4x80s", peer, len(key), key))


def _derived(key: bytes, purpose: bytes) -> bytes:
    return blake2b(purpose, key=key, digest_size=16).digest()


def _state(sock: socket.socket) -> int:
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]


def _map(sock: socket.socket) -> int:
    """Map a page of *sock* and return its address. Python's own `mmap` objects are unmapped at shutdown."""
    import ctypes

    address: int = _libc().mmap(None, mmap.PAGESIZE, mmap.PROT_READ, mmap.MAP_SHARED, sock.fileno(), 0)
    if address == ctypes.c_void_p(-1).value:
        raise OSError(f"mmap: {os.strerror(ctypes.get_errno())}")
    return address


@cache
def _libc() -> Any:
    from ctypes import CDLL, c_int, c_long, c_size_t, c_void_p

    libc = CDLL(None, use_errno=True)
    libc.mmap.argtypes = (c_void_p, c_size_t, c_int, c_int, c_int, c_long)
    libc.mmap.restype = c_void_p
    libc.munmap.argtypes = (c_void_p, c_size_t)
    return libc
