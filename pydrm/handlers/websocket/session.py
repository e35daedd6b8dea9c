"""
`Session`: receives, delivers and sends messages over one open connection, under one hold.

    when_full     who reads the connection     while the callback is slow
    wait          the task that delivers       Frames wait in the connection's queue. When it is full, the server waits.
    drop_oldest   another task                 Messages wait here. When the queue is full, the oldest is dropped.
    disconnect    another task                 Messages wait here. When the queue is full, the connection is cut.

So the default needs neither a second task nor a second queue.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, NoReturn

from websockets.exceptions import ConnectionClosed, ConnectionClosedError

from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.message import Message
from pydrm.core.state.records.resource import Json
from pydrm.errors import InvalidResource, Reconnect, Temporary
from pydrm.handlers.delivery.callbacks import Callback, CallbackFailed, call
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.decoding import json_message
from pydrm.handlers.delivery.log_fields import log_fields
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.transports.connection import LEAVE_TIMEOUT_S, WebsocketConnection
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

# Integers beyond are not in MessagePack, in which checkpoints are saved.
INTEGER_MIN, INTEGER_MAX = -(2**63), 2**64 - 1

Receiving = Callable[["_IdleTimer | None"], Coroutine[Any, Any, NoReturn]]


class Session:
    """
    Attributes:
        broken: Why this node cut the connection; "" if it did not.
        given_up: Why another connection is wanted; None: it is not.
    """

    __slots__ = (
        "_callback",
        "_closing",
        "_connection",
        "_counts",
        "_endpoint",
        "_hold",
        "_warned",
        "broken",
        "given_up",
    )

    def __init__(
        self, connection: WebsocketConnection, endpoint: Endpoint, hold: Hold, callback: Callback | None, counts: Counts
    ) -> None:
        self.broken = ""
        self.given_up: str | None = None
        self._closing: asyncio.Task[None] | None = None
        self._connection = connection
        self._endpoint = endpoint
        self._hold = hold
        self._callback = callback
        self._counts = counts
        self._warned = False

    @property
    def is_open(self) -> bool:
        return self._connection.is_open

    async def subscribe(self) -> None:
        """Send the messages of the field `subscribe`."""
        for message in self._endpoint.subscribe:
            await self._connection.send(message)

    async def send(self, data: str | bytes) -> None:
        """
        Return once the operating system has *data*; for wss, once the TLS layer has it.

        Raises:
            Temporary: The connection is closing; nothing was sent.
            ConnectionClosed: The connection was lost meanwhile; *data* may have been sent.
        """
        if not self._connection.is_open:
            raise Temporary("the connection is being closed")
        await self._connection.send(data)

    def receive(self, max_age_s: float | None = None) -> Coroutine[Any, Any, NoReturn]:
        """
        Deliver messages until ConnectionClosed is raised, or Fenced because the hold is over.

        After *max_age_s* seconds have another connection opened.
        """
        # Returns a coroutine instead of being one, which saves some hundred bytes for each connection.
        receiving = self._receive if self._endpoint.options.when_full == "wait" else self._receive_queued
        idle_timeout_s = self._endpoint.options.idle_timeout_s
        if idle_timeout_s is None and max_age_s is None:
            return receiving(None)
        return self._receive_with_timers(receiving, idle_timeout_s, max_age_s)

    def cut(self, why: str) -> None:
        """Cut the connection. The reason *why* is shown unless there is another one already."""
        self.broken = self.broken or why
        self._connection.abort()

    def reconnect(self, why: str) -> None:
        """Close the connection; `receive` ends when the messages that have arrived are delivered. Safe to repeat."""
        if self.given_up is None:
            self.given_up = why
            self._closing = asyncio.create_task(
                leave(self._connection, self._hold, words=self._endpoint.unsubscribe),
                name=f"pydrm {self._hold.resource.id} close",
            )

    # --- receiving ---------------------------------------------------------------------------------------------------

    async def _receive_with_timers(
        self, receiving: Receiving, idle_timeout_s: float | None, max_age_s: float | None
    ) -> NoReturn:
        idle = _IdleTimer(idle_timeout_s, self.cut) if idle_timeout_s is not None else None
        age = None
        if max_age_s is not None:
            why = f"the last one was open for {max_age_s:.0f} s"
            age = asyncio.get_running_loop().call_later(max_age_s, self.reconnect, why)
        try:
            await receiving(idle)
        finally:
            if idle is not None:
                idle.stop()
            if age is not None:
                age.cancel()

    async def _receive(self, idle: _IdleTimer | None) -> NoReturn:
        while True:
            data = await self._connection.recv()
            if idle is None:
                await self._deliver(data)
                continue
            idle.busy()
            await self._deliver(data)
            idle.heard()

    async def _receive_queued(self, idle: _IdleTimer | None) -> NoReturn:
        queue = _Queue(self._endpoint.options.queue)
        delivering = asyncio.create_task(self._deliver_all(queue), name=f"pydrm {self._hold.resource.id} queue")
        try:
            await self._fill(queue, delivering, idle)
        except ConnectionClosed:
            # Messages that arrived before are delivered first, so the next connection goes on after them.
            emptied = asyncio.create_task(queue.until_done())
            try:
                await asyncio.wait({delivering, emptied}, return_when=asyncio.FIRST_COMPLETED)
            finally:
                emptied.cancel()
            raise
        finally:
            delivering.cancel()
            await asyncio.gather(delivering, return_exceptions=True)

    async def _fill(self, queue: _Queue, delivering: asyncio.Task[None], idle: _IdleTimer | None) -> NoReturn:
        while True:
            data = await self._connection.recv()
            if idle is not None:
                idle.heard()
            if delivering.done():
                delivering.result()
            if queue.full:
                # Several messages may arrive at once; give the task that delivers a turn before one is dropped.
                await asyncio.sleep(0)
            if not queue.full:
                queue.put(data)
            elif self._endpoint.options.when_full == "drop_oldest":
                queue.drop_oldest()
                queue.put(data)
                self._counts.overflowed_messages += 1
            else:
                self.cut(f"{self._endpoint.options.queue} messages wait for the callback, and one more came")
                raise ConnectionClosedError(None, None)

    async def _deliver_all(self, queue: _Queue) -> None:
        while True:
            await self._deliver(await queue.take())
            queue.done()

    async def _deliver(self, data: str | bytes) -> None:
        """Decode *data* and call the callback. Raises Fenced if the hold is over by then."""
        message: object = data
        if self._endpoint.options.decodes:
            try:
                message = json_message(data)
            except (ValueError, RecursionError) as error:
                self._undecodable(error)
                return
        try:
            message_of_it = Message(message, self._hold, connection=self)
            await call(self._callback, message_of_it, self._counts, logger, let_through=(Reconnect,))
        except CallbackFailed:
            return
        except Reconnect as wish:
            self.reconnect(str(wish))
            raise ConnectionClosedError(None, None) from None
        if self._endpoint.options.position is not None:
            self._note(self._endpoint.options.position.of(message))

    def _note(self, position: Json) -> None:
        if position is None:
            return
        if isinstance(position, int) and not INTEGER_MIN <= position <= INTEGER_MAX:
            # As text it looks the same in a template.
            position = str(position)
        try:
            self._hold.note_checkpoint(position)
        except InvalidResource as error:
            self._warn("the value at checkpoint_field cannot be saved: %s", error)

    def _undecodable(self, error: Exception) -> None:
        self._counts.undecodable_messages += 1
        self._warn("a message that is not JSON is dropped: %s", error)

    def _warn(self, text: str, error: Exception) -> None:
        """Log a warning once for each connection, then at level DEBUG: the mistake is often in every message."""
        logger.log(
            logging.DEBUG if self._warned else logging.WARNING,
            text,
            error,
            extra=event("message.unusable", log_fields(self._hold)),
        )
        self._warned = True


async def leave(connection: WebsocketConnection, hold: Hold, *, words: tuple[str, ...] = ()) -> None:
    """Send *words* and close with a handshake if *hold* is still valid, but not for long; then abort."""
    try:
        if hold.valid:
            async with asyncio.timeout(LEAVE_TIMEOUT_S):
                if connection.is_open:
                    for word in words:
                        await connection.send(word)
                await connection.close()
    except (TimeoutError, ConnectionClosed):
        pass
    finally:
        connection.abort()


class _Queue:
    """Messages between the task that reads and the task that delivers."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._messages: deque[str | bytes] = deque()
        self._filled = asyncio.Event()
        self._done = asyncio.Event()
        self._done.set()

    @property
    def full(self) -> bool:
        return len(self._messages) >= self._size

    def put(self, message: str | bytes) -> None:
        self._messages.append(message)
        self._filled.set()
        self._done.clear()

    def drop_oldest(self) -> None:
        self._messages.popleft()

    async def take(self) -> str | bytes:
        while not self._messages:
            self._filled.clear()
            await self._filled.wait()
        return self._messages.popleft()

    def done(self) -> None:
        """Note that the message taken last is delivered."""
        if not self._messages:
            self._done.set()

    async def until_done(self) -> None:
        await self._done.wait()


class _IdleTimer:
    """
    Cuts a connection that has been silent for too long.

    One timer checks from time to time when the last message came: a timer for each message would cost more than the
    message.
    """

    def __init__(self, timeout_s: float, cut: Callable[[str], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeout_s = timeout_s
        self._cut = cut
        self._heard_at = self._loop.time()
        self._busy = False
        self._timer = self._loop.call_later(timeout_s, self._look)

    def busy(self) -> None:
        """Note that a callback runs. The connection is not read meanwhile, so it does not count as silent."""
        self._busy = True

    def heard(self) -> None:
        """Note that a message arrived, or that its callback has returned."""
        self._heard_at = self._loop.time()
        self._busy = False

    def stop(self) -> None:
        self._timer.cancel()

    def _look(self) -> None:
        left_s = self._timeout_s if self._busy else self._heard_at + self._timeout_s - self._loop.time()
        if left_s <= 0:
            self._cut(f"no message for {self._timeout_s:g} s")
        else:
            self._timer = self._loop.call_later(left_s, self._look)
