"""
`lifespan`: the life of a node inside a web server.

A server starts when its lifespan has begun, and ends its lifespan when the last client has gone. A node fits neither:
it may have to wait for other replicas, which may wait for this server; and one open event stream would keep it from
handing over. So the node joins in the background, and hands over as soon as the server is asked to stop.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from types import FrameType
from typing import Any, Protocol

from pydrm.errors import Unavailable
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.web.lifespan")

_SIGNALS = (signal.SIGTERM, signal.SIGINT)


class Startable(Protocol):
    """The methods of `pydrm.ResourceManager` that make a node live."""

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    async def wait_closed(self) -> None: ...


@contextlib.asynccontextmanager
async def lifespan(
    manager: Startable, *, hand_over_at_signal: bool, on_signal: Callable[[], None] = lambda: None
) -> AsyncIterator[None]:
    """
    Have the node of *manager* live during the body, and ask the server to stop if the node ends by itself.

    Args:
        hand_over_at_signal: Whether the node stops at SIGTERM or SIGINT already, and not after the body alone.
        on_signal: Called at SIGTERM and SIGINT, wherever the main thread is.

    Raises:
        ConfigurationError: A setting or a configured resource cannot be used.
    """
    loop = asyncio.get_running_loop()
    # Kept, because a loop has only weak references to its tasks.
    stops: set[asyncio.Task[None]] = set()

    def hand_over() -> None:
        if not stops:
            stops.add(asyncio.create_task(manager.stop(), name="pydrm stop"))

    def notice(number: signal.Signals) -> None:
        on_signal()
        if hand_over_at_signal:
            loop.call_soon_threadsafe(hand_over)

    started = asyncio.Event()
    life = asyncio.create_task(_until_closed(manager, started), name="pydrm lifespan")
    # A round of the loop is enough for what is wrong with the settings, and makes the manager ready for calls.
    await asyncio.sleep(0)
    if life.done():
        life.result()
    life.add_done_callback(partial(_ended, started))
    try:
        with noticed(notice):
            yield
    finally:
        await manager.stop()
        life.cancel()
        await asyncio.wait({life, *stops})


async def _until_closed(manager: Startable, started: asyncio.Event) -> None:
    """Start the node, set *started*, and return when it was stopped. If it ends by itself, the reason is raised."""
    try:
        await manager.start()
    except Unavailable:
        # The node was stopped before it had joined. `wait_closed` knows whether it failed.
        pass
    except Exception:
        # The node may run, and be refused what its settings add to the cluster.
        await manager.stop()
        raise
    started.set()
    await manager.wait_closed()


def _ended(started: asyncio.Event, life: asyncio.Task[None]) -> None:
    if life.cancelled() or (error := life.exception()) is None:
        return
    then = "the server is asked to stop" if ask_server_to_stop() else "nothing handles SIGTERM, so the server goes on"
    # A node that has started logs by itself why it ends.
    level = logging.INFO if started.is_set() else logging.ERROR
    _log.log(level, "the node has ended: %s; %s", error, then, extra=event("node.ended"))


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
