"""
DNS resolution on dedicated threads.

asyncio resolves names in the loop's executor. There, an unresponsive name server occupies a thread long after the
caller has given up, which blocks other lookups and the shutdown of the loop and the interpreter.

    Rule 1.  Concurrent callers share one lookup per name, across all loops. Cancelling one caller doesn't cancel the
             lookup for the others.
    Rule 2.  Hanging lookups cannot exhaust the threads; see `_BUSY_MAX`.
    Rule 3.  Cancelled callers, event loops and the interpreter never wait for a thread.
"""

import asyncio
import contextlib
import errno
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from enum import Enum, auto
from typing import Any

from pydrm.system.debuggers import hide_from_debugger

# An address family and a socket address in that family.
Address = tuple[socket.AddressFamily, Any]

HANGS_AFTER_S = 1.0
_RECORDS_MAX = 10_000


class _Speed(Enum):
    """How long the last lookup of a name took."""

    QUICK = auto()
    NEW = auto()
    HUNG = auto()


# A lookup starts only while fewer threads than this are busy. Names that hung leave most threads for new names, which
# leave some for names that were fast. All threads are taken only if many fast names start hanging at once, and then
# only for one lookup each.
_BUSY_MAX = {_Speed.QUICK: 64, _Speed.NEW: 48, _Speed.HUNG: 16}


async def resolve(host: str, port: int) -> list[Address]:
    """
    Return the addresses of *host* in the system's order. IP literals are returned without a lookup.

    There is no timeout; the caller must set one.

    Raises:
        OSError: The name has no address, or no thread can be started.
        UnicodeError: *host* is not a valid host name.
    """
    return await _resolver.resolve(host, port)


def numeric_host(address: Address) -> str:
    """Return the host of *address* as a string, with the zone if it is link-local (RFC 4007, section 11)."""
    host, _, *rest = address[1]
    return f"{host}%{rest[1]}" if rest and rest[1] else str(host)


def _look_up(host: str) -> list[Address]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


class Resolver:
    """A pool of lookup threads and its queues. `resolve` uses one instance per process."""

    def __init__(
        self, look_up: Callable[[str], list[Address]] = _look_up, now: Callable[[], float] = time.monotonic
    ) -> None:
        self._look_up = look_up
        self._now = now
        self._lock = threading.Lock()
        self._busy = 0
        self._futures: dict[str, Future[list[Address]]] = {}
        self._waiting: dict[_Speed, deque[str]] = {record: deque() for record in _Speed}
        self._records: dict[str, _Speed] = {}

    async def resolve(self, host: str, port: int) -> list[Address]:
        for family in (socket.AF_INET, socket.AF_INET6):
            with contextlib.suppress(OSError):
                socket.inet_pton(family, host)
                return [(family, (host, port))]
        found = await asyncio.wrap_future(self._future_for(host))
        return [(family, (address[0], port, *address[2:])) for family, address in found]

    def _future_for(self, host: str) -> Future[list[Address]]:
        """Return the future of the running lookup for *host*, starting one if necessary."""
        with self._lock:
            future = self._futures.get(host)
            if future is None:
                future = Future()
                future.set_running_or_notify_cancel()  # so that one caller cannot cancel it for the others
                record = self._records.get(host, _Speed.NEW)
                if self._busy < _BUSY_MAX[record]:
                    self._start_thread(host)
                    self._busy += 1
                else:
                    self._waiting[record].append(host)
                self._futures[host] = future
            return future

    def _start_thread(self, host: str) -> None:
        try:
            thread = threading.Thread(target=self._work, args=(host,), name="pydrm-names", daemon=True)
            hide_from_debugger(thread)
            thread.start()
        except RuntimeError as error:
            raise OSError(errno.EAGAIN, f"cannot look up {host}: {error}") from error

    def _work(self, host: str | None) -> None:
        """Resolve *host*, then queued names. The thread exits when no queued lookup may start."""
        while host is not None:
            began = self._now()
            outcome: list[Address] | Exception
            try:
                outcome = self._look_up(host)
            except Exception as error:  # noqa: BLE001 (re-raised where the future is awaited)
                outcome = error
            hung = self._now() - began > HANGS_AFTER_S
            with self._lock:
                self._record(host, _Speed.HUNG if hung else _Speed.QUICK)
                future = self._futures.pop(host)
                host = self._next()
            if isinstance(outcome, Exception):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)

    def _record(self, host: str, record: _Speed) -> None:
        self._records.pop(host, None)
        self._records[host] = record
        if len(self._records) > _RECORDS_MAX:
            del self._records[next(iter(self._records))]

    def _next(self) -> str | None:
        """Return the next name for this thread to resolve, or release the thread's slot and return None."""
        for record, waiting in self._waiting.items():
            if waiting and self._busy <= _BUSY_MAX[record]:
                return waiting.popleft()
        self._busy -= 1
        return None


_resolver = Resolver()


def _reset_after_fork() -> None:
    """Reset the resolver in a forked child, where its threads are gone and its lock may be held."""
    global _resolver
    _resolver = Resolver()


os.register_at_fork(after_in_child=_reset_after_fork)
