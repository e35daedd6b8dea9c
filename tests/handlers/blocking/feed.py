"""A websocket server with a short feed."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

from websockets.asyncio.server import ServerConnection, serve


@contextlib.asynccontextmanager
async def feed(replies: list[Any] | None = None) -> AsyncIterator[str]:
    """Serve a websocket that sends "0" to "4", and records its Authorization header and what it receives."""

    async def send_five(connection: ServerConnection) -> None:
        seen = [] if replies is None else replies
        seen.append(connection.request and connection.request.headers.get("Authorization"))
        for number in range(5):
            await connection.send(str(number))
        with contextlib.suppress(Exception):
            async for reply in connection:
                seen.append(reply)

    async with serve(send_five, "127.0.0.1", 0) as server:
        yield f"ws://127.0.0.1:{next(iter(server.sockets)).getsockname()[1]}"
