"""
Host names, looked up on threads of their own.

asyncio looks names up in its loop's executor. There a name server that does not answer keeps a thread long after the
caller has given up: other look-ups wait for that thread, and so do the end of the loop and of the interpreter.

    Rule 1.  A name is looked up once at a time, for all callers that wait for it, on all loops. A caller that gives up
             leaves the look-up to the others.
    Rule 2.  Names that hang leave threads to others: see `_BUSY_MAX`.
    Rule 3.  Nothing waits for a thread: not a caller that is cancelled, not a loop, not the interpreter.
"""

from __future__ import annotations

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

# A family and the address that a socket of that family connects to.
Address = tuple[socket.AddressFamily, Any]

HANGS_AFTER_S = 1.0
_RECORDS_MAX = 10_000


class _Record(Enum):
    """How long the last look-up of a name took."""

    QUICK = auto()
    NEW = auto()
    HUNG = auto()


# A look-up begins while fewer threads than this are busy. Names that hang leave most threads to new names, and these
# leave some to names that were quick. Only a crowd of quick names that all begin to hang at once can take every thread,
# and only for one look-up each.
_BUSY_MAX = {_Record.QUICK: 64, _Record.NEW: 48, _Record.HUNG: 16}


async def resolve(host: str, port: int) -> list[Address]:
    """
    Return the addresses of *host*, in the system's order. An address as such needs no look-up and no thread.

    A look-up has no time limit of its own; the caller sets one.

    Raises:
        OSError: The name has no address, or no thread can be started.
        UnicodeError: *host* cannot be a name.
    """
    return await _resolver.resolve(host, port)


def numeric_host(address: Address) -> str:
    """Return the host of *address* as text, with the zone of a link-local one (RFC 4007, section 11)."""
    host, _, *rest = address[1]
    return f"{host}%{rest[1]}" if rest and rest[1] else str(host)


def _look_up(host: str) -> list[Address]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


class Resolver:
    """The threads and what waits for them. One is enough for a process; `resolve` uses it."""

    def __init__(
        self, look_up: Callable[[str], list[Address]] = _look_up, now: Callable[[], float] = time.monotonic
    ) -> None:
        self._look_up = look_up
        self._now = now
        self._lock = threading.Lock()
        self._busy = 0
        self._answers: dict[str, Future[list[Address]]] = {}
        self._waiting: dict[_Record, deque[str]] = {record: deque() for record in _Record}
        self._records: dict[str, _Record] = {}

    async def resolve(self, host: str, port: int) -> list[Address]:
        for family in (socket.AF_INET, socket.AF_INET6):
            with contextlib.suppress(OSError):
                socket.inet_pton(family, host)
                return [(family, (host, port))]
        found = await asyncio.wrap_future(self._answer(host))
        return [(family, (address[0], port, *address[2:])) for family, address in found]

    def _answer(self, host: str) -> Future[list[Address]]:
        """Return the answer of the look-up that is under way, or of a new one."""
        with self._lock:
            answer = self._answers.get(host)
            if answer is None:
                answer = Future()
                answer.set_running_or_notify_cancel()  # from now on no caller can cancel it for the others
                record = self._records.get(host, _Record.NEW)
                if self._busy < _BUSY_MAX[record]:
                    self._start_thread(host)
                    self._busy += 1
                else:
                    self._waiting[record].append(host)
                self._answers[host] = answer
            return answer

    def _start_thread(self, host: str) -> None:
        try:
            thread = threading.Thread(target=self._work, args=(host,), name="pydrm-names", daemon=True)
            hide_from_debugger(thread)
            thread.start()
        except RuntimeError as error:
            raise OSError(errno.EAGAIN, f"cannot look up {host}: {error}") from error

    def _work(self, host: str | None) -> None:
        """Look up *host*, and then names that wait. The thread ends when none may begin."""
        while host is not None:
            began = self._now()
            outcome: list[Address] | Exception
            try:
                outcome = self._look_up(host)
            except Exception as error:  # noqa: BLE001 (it is raised where the answer is awaited)
                outcome = error
            hung = self._now() - began > HANGS_AFTER_S
            with self._lock:
                self._note(host, _Record.HUNG if hung else _Record.QUICK)
                answer = self._answers.pop(host)
                host = self._next()
            if isinstance(outcome, Exception):
                answer.set_exception(outcome)
            else:
                answer.set_result(outcome)

    def _note(self, host: str, record: _Record) -> None:
        self._records.pop(host, None)
        self._records[host] = record
        if len(self._records) > _RECORDS_MAX:
            del self._records[next(iter(self._records))]

    def _next(self) -> str | None:
        """Return the name that the calling thread looks up next; without one the thread is not busy any more."""
        for record, waiting in self._waiting.items():
            if waiting and self._busy <= _BUSY_MAX[record]:
                return waiting.popleft()
        self._busy -= 1
        return None


_resolver = Resolver()


def _begin_anew() -> None:
    """Replace the resolver in a forked child, which has none of its threads. One of them may have had the lock."""
    global _resolver
    _resolver = Resolver()


os.register_at_fork(after_in_child=_begin_anew)
