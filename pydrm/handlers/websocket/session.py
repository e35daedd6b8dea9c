"""
`Session`: receives, delivers and sends messages over one open connection, under one hold.

    when_full     who reads the connection     while the callback is slow
    wait          the task that delivers       Frames wait in the connection's queue. When it is full, the server waits.
    drop_oldest   another task                 Messages wait here. When the queue is full, the oldest is dropped.
    disconnect    another task                 Messages wait here. When the queue is full, the connection is aborted.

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
from pydrm.handlers.delivery.bursts import make_room
from pydrm.handlers.delivery.callbacks import Callback, CallbackFailed, call
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.decoding import json_message
from pydrm.handlers.delivery.log_fields import log_fields
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.transports.connection import LEAVE_TIMEOUT_S, WebsocketConnection
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

# Checkpoints are saved as MessagePack, which only supports integers in this range.
INTEGER_MIN, INTEGER_MAX = -(2**63), 2**64 - 1

Receiving = Callable[["_IdleTimer | None"], Coroutine[Any, Any, NoReturn]]


class Session:
    """
    The message loop of one open connection.

    Attributes:
        broken: Why this node aborted the connection, or "".
        given_up: Why a reconnect was requested, or None.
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
        Send *data*, and wait until it is handed to the operating system, or to the TLS layer for wss.

        Raises:
            Temporary: The connection is closing; nothing was sent.
            ConnectionClosed: The connection was lost meanwhile; *data* may have been sent.
        """
        if not self._connection.is_open:
            raise Temporary("the connection is being closed")
        await self._connection.send(data)

    def receive(self, max_age_s: float | None = None) -> Coroutine[Any, Any, NoReturn]:
        """
        Deliver messages until ConnectionClosed or Fenced is raised.

        Reconnect after *max_age_s* seconds, if given.
        """
        # Returning a coroutine instead of being one saves a few hundred bytes per connection.
        receiving = self._receive if self._endpoint.options.when_full == "wait" else self._receive_queued
        idle_timeout_s = self._endpoint.options.idle_timeout_s
        if idle_timeout_s is None and max_age_s is None:
            return receiving(None)
        return self._receive_with_timers(receiving, idle_timeout_s, max_age_s)

    def cut(self, why: str) -> None:
        """Abort the connection, recording *why* unless a reason is already set."""
        self.broken = self.broken or why
        self._connection.abort()

    def reconnect(self, why: str) -> None:
        """Close the connection. `receive` ends after delivering the messages already received. Idempotent."""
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
            why = f"the previous connection was open for {max_age_s:.0f} s"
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
            # Deliver queued messages first, so that the next connection resumes after them.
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
                await make_room(queue)
            if not queue.full:
                queue.put(data)
            elif self._endpoint.options.when_full == "drop_oldest":
                queue.drop_oldest()
                queue.put(data)
                self._counts.overflowed_messages += 1
            else:
                self.cut(f"queue overflow: {self._endpoint.options.queue} messages are waiting for the callback")
                raise ConnectionClosedError(None, None)

    async def _deliver_all(self, queue: _Queue) -> None:
        while True:
            await self._deliver(await queue.take())
            queue.done()

    async def _deliver(self, data: str | bytes) -> None:
        """Decode *data* and call the callback. Raises Fenced if the hold has ended."""
        message: object = data
        if self._endpoint.options.decodes:
            try:
                message = json_message(data)
            except (ValueError, RecursionError) as error:
                self._undecodable(error)
                return
        try:
            wrapped = Message(message, self._hold, connection=self)
            await call(self._callback, wrapped, self._counts, logger, describe=self._describe, let_through=(Reconnect,))
        except CallbackFailed:
            return
        except Reconnect as wish:
            self.reconnect(str(wish))
            raise ConnectionClosedError(None, None) from None
        if self._endpoint.options.position is not None:
            self._note(self._endpoint.options.position.of(message))

    def _describe(self, message: Message) -> str:
        field = self._endpoint.options.position
        position = field.of(message.data) if field is not None else None
        return "the message" if position is None else f"the message at {position!r:.60}"

    def _note(self, position: Json) -> None:
        if position is None:
            return
        if isinstance(position, int) and not INTEGER_MIN <= position <= INTEGER_MAX:
            # A string renders the same in a template.
            position = str(position)
        try:
            self._hold.note_checkpoint(position)
        except InvalidResource as error:
            self._warn("the value at checkpoint_field cannot be saved: %s", error)

    def _undecodable(self, error: Exception) -> None:
        self._counts.undecodable_messages += 1
        self._warn("a message that is not JSON is dropped: %s", error)

    def _warn(self, text: str, error: Exception) -> None:
        """Log a warning once per connection, then at DEBUG level, because the problem often affects every message."""
        logger.log(
            logging.DEBUG if self._warned else logging.WARNING,
            text,
            error,
            extra=event("message.unusable", log_fields(self._hold)),
        )
        self._warned = True


async def leave(connection: WebsocketConnection, hold: Hold, *, words: tuple[str, ...] = ()) -> None:
    """If *hold* is still valid, send *words* and attempt a closing handshake with a short timeout. Then abort."""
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
    """A queue of messages between the reading task and the delivery task."""

    def __init__(self, size: int) -> None:
        self.stalled = False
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
        self.stalled = False
        return self._messages.popleft()

    def done(self) -> None:
        """Mark the last message taken as delivered."""
        if not self._messages:
            self._done.set()

    async def until_done(self) -> None:
        await self._done.wait()


class _IdleTimer:
    """
    Aborts a connection that has been idle for too long.

    A single timer periodically checks the time of the last message. Resetting a timer for each message would cost more
    than handling the message.
    """

    def __init__(self, timeout_s: float, cut: Callable[[str], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeout_s = timeout_s
        self._cut = cut
        self._heard_at = self._loop.time()
        self._busy = False
        self._timer = self._loop.call_later(timeout_s, self._look)

    def busy(self) -> None:
        """Suspend the timeout while a callback runs, because the connection is not read during that time."""
        self._busy = True

    def heard(self) -> None:
        """Restart the timeout after a message arrived or its callback returned."""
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
