"""A websocket kind whose callback keeps its messages, and a server for it."""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from websockets.asyncio.server import Server, ServerConnection, serve

from pydrm.agent.handles.interface.message import Message
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.websocket.kind import WebsocketKind


class Inbox:
    """A kind whose callback "inbox" keeps what arrives."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.callbacks = Callbacks()
        self.callbacks.register("inbox", self.receive)
        self.kind = WebsocketKind(self.callbacks)

    async def receive(self, message: Message) -> None:
        self.messages.append(message)

    @property
    def texts(self) -> list[str | bytes]:
        return [message.data for message in self.messages]


@contextlib.asynccontextmanager
async def server(handler: Callable[[ServerConnection], Awaitable[None]], **options: Any) -> AsyncIterator[str]:
    listening: Server
    async with serve(handler, "127.0.0.1", 0, **options) as listening:
        yield f"ws://127.0.0.1:{next(iter(listening.sockets)).getsockname()[1]}/"
