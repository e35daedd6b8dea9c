"""Runs a printed recipe on a node, against a local websocket server."""

import contextlib
import re
from collections.abc import AsyncIterator
from typing import Any

from aiohttp import web

from pydrm import ResourceManager
from tests.handlers.http_server import Answer, site
from tests.scenarios.docs.pages import blocks, imported_by


@contextlib.asynccontextmanager
async def recipe(name: str, answer: Answer, **names: object) -> AsyncIterator[dict[str, Any]]:
    """Run the block that defines *name* on a node, with a server at `url`. Yield the block's globals."""
    named = rf"def {name}\("
    [code] = [one.code for one in blocks("python") if one.page == "docs/recipes.md" and re.search(named, one.code)]
    async with site() as server:
        server.answer = answer
        url = server.url.replace("http", "ws").rstrip("/")
        drm = ResourceManager(cluster="docs", node="a", lease_ttl=60, stall_timeout=60)
        page = imported_by("docs/recipes.md") | {"drm": drm, "url": url, "http_url": server.url, **names}
        exec(re.sub(r"wss://\w+\.example\.com", url, code), page)
        async with drm:
            yield page


class Server:
    """Sends *greeting* on each websocket, and records its messages."""

    def __init__(self, *greeting: Any) -> None:
        self.received: list[list[Any]] = []
        self._greeting = greeting

    async def answer(self, request: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self.received.append(received := [])
        for data in self._greeting:
            await socket.send_json(data)
        async for message in socket:
            received.append(message.json())
        return socket
