"""
Signals that ask a process to end: the first one has its node hand over, the second one ends it at once.

The handlers are set with `signal.signal`, not with those of the event loop. A forked child, such as a worker of a
process pool, shares the socket by which a loop learns of signals: one that ends the child would end the node of its
parent.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterable
from types import FrameType
from typing import Any

from pydrm.errors import ConfigurationError
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.manager.signals")

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

# asyncio has a handler for SIGINT, which cancels the main task.
_DEADLY = (signal.SIGTERM, signal.SIGHUP)


# `timeout` and some process managers send a signal to the process and to its group. It comes twice then, and is one.
_ONE_SIGNAL_S = 0.05


@contextlib.asynccontextmanager
async def until_signal() -> AsyncIterator[None]:
    """
    Cancel the body at the first SIGTERM, SIGINT or SIGHUP, and go on after it.

    A signal that was ignored before stays ignored: `nohup` ignores SIGHUP so that a process outlives the login.

    Raises:
        ConfigurationError: It is not called on the main thread, the only one that may have handlers for signals.
    """
    loop = asyncio.get_running_loop()

    def end() -> None:
        # The timeout raises RuntimeError if it is over: the body has ended by itself.
        with contextlib.suppress(RuntimeError):
            life.reschedule(loop.time())

    try:
        heard = _Heard([number for number in _SIGNALS if signal.getsignal(number) is not signal.SIG_IGN], end)
    except ValueError:
        message = "signals reach the main thread alone; elsewhere, use `async with` and `wait_closed`"
        raise ConfigurationError(message, field="run") from None
    try:
        async with asyncio.timeout(None) as life:
            yield
    except TimeoutError:
        if not life.expired():
            raise
    finally:
        # After a signal the handlers stay: a second one has to end the process while the node hands over.
        if not heard.number:
            heard.forget()


class LeavingAtSignal:
    """
    Has a SIGTERM or SIGHUP that would end the process at once cancel the current task instead, so that the node hands
    over when the task leaves `async with drm`.

    Signals for which the app, a web server or `until_signal` has a handler, or that are ignored, are left alone. So are
    all if this is not the main thread.
    """

    def __init__(self) -> None:
        self._heard: _Heard | None = None
        task = asyncio.current_task()
        if task is not None:
            with contextlib.suppress(ValueError):
                self._heard = _Heard(
                    [number for number in _DEADLY if signal.getsignal(number) is signal.SIG_DFL], task.cancel
                )

    def over(self) -> None:
        """Raise SystemExit if a signal came: the node has handed over, so the process may end as the signal asked."""
        if self._heard is not None:
            self._heard.forget()
            if self._heard.number:
                raise SystemExit(0)


class _Heard:
    """
    Args:
        call: Called on the running loop when the first of *numbers* arrives.

    Attributes:
        number: The signal that came; 0 if none did.

    Raises:
        ValueError: This is not the main thread.
    """

    def __init__(self, numbers: Iterable[signal.Signals], call: Callable[[], object]) -> None:
        self.number = 0
        self._loop = asyncio.get_running_loop()
        self._call = call
        self._at_s = 0.0
        # Each access to a bound method makes a new object.
        self._handler = self._on_signal
        self._before: dict[signal.Signals, Any] = {}
        for number in numbers:
            self._before[number] = signal.signal(number, self._handler)
        _all.append(self)

    def forget(self) -> None:
        """Give each signal the handler that it had, unless there is another one by now."""
        for number, before in self._before.items():
            if signal.getsignal(number) is self._handler:
                signal.signal(number, before if before is not None else signal.SIG_DFL)
        if self in _all:
            _all.remove(self)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        """Note the signal. Runs wherever the main thread is, so the rest is for the loop."""
        if self.number:
            if time.monotonic() - self._at_s > _ONE_SIGNAL_S:
                os._exit(128 + number)
            return
        self.number, self._at_s = number, time.monotonic()
        try:
            self._loop.call_soon_threadsafe(self._begin)
        except RuntimeError:
            # The loop is closed, and nothing is left to hand over.
            os._exit(128 + number)

    def _begin(self) -> None:
        _log.info(
            "%s: handing over; a second signal exits at once",
            signal.Signals(self.number).name,
            extra=event("process.stopping"),
        )
        self._call()


# --- forks -----------------------------------------------------------------------------------------------------------

_all: list[_Heard] = []


class _Fork(threading.local):
    """
    Attributes:
        mask: The signals that this thread had blocked before it forked; None: nothing was changed.
    """

    mask: set[int | signal.Signals] | None = None


_fork = _Fork()


def _before_fork() -> None:
    """Have signals wait: Python drops one that reaches the child before the child has begun."""
    _fork.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _all else None


def _after_fork() -> None:
    if _fork.mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _fork.mask)


def _begin_child() -> None:
    """Have a child that was just forked end by a signal as any other process."""
    for heard in reversed([*_all]):
        with contextlib.suppress(ValueError):
            heard.forget()
    _after_fork()


# Once for the process: a hook cannot be taken back.
os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_begin_child)
