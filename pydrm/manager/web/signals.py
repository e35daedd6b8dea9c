"""
Signals of a web server: pydrm learns of them without taking them away.

A server handles SIGTERM by itself, and waits for its clients first. A node must not wait for them.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

_SIGNALS = (signal.SIGTERM, signal.SIGINT)


@contextlib.contextmanager
def noticed(notice: Callable[[signal.Signals], None]) -> Iterator[None]:
    """
    Call *notice* at each SIGTERM and SIGINT, and then the handler that the server has for it.

    *notice* runs wherever the main thread is, so it must do next to nothing. A signal without a handler keeps its
    effect. On another thread than the main one, which alone may set handlers, nothing is noticed.
    """
    handlers: dict[signal.Signals, tuple[Any, Any]] = {}
    try:
        for number in _SIGNALS:
            if callable(before := signal.getsignal(number)):
                handler = _followed_by(before, number, notice)
                signal.signal(number, handler)
                # As asyncio sets it: `signal.signal` has just undone that.
                signal.siginterrupt(number, False)
                handlers[number] = (handler, before)
    except ValueError:
        pass
    try:
        yield
    finally:
        for number, (handler, before) in handlers.items():
            # The server may have set another one meanwhile.
            if signal.getsignal(number) is handler:
                signal.signal(number, before)
                signal.siginterrupt(number, False)


def _followed_by(
    before: Callable[[int, FrameType | None], Any], number: signal.Signals, notice: Callable[[signal.Signals], None]
) -> Callable[[int, FrameType | None], None]:
    def on_signal(received: int, frame: FrameType | None) -> None:
        notice(number)
        # If the server listens through its event loop, this does nothing: the loop has heard of the signal by itself.
        before(received, frame)

    return on_signal


def ask_server_to_stop() -> bool:
    """
    Send this process SIGTERM, if something handles it; return whether that is so.

    Without a handler there is no server to stop, and a test that runs an app would end.
    """
    if not callable(signal.getsignal(signal.SIGTERM)):
        return False
    os.kill(os.getpid(), signal.SIGTERM)
    return True
