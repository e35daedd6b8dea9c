"""Requests to an admin server on loopback."""

import asyncio
import contextlib
import http.client
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp

from pydrm.admin import AdminServer
from tests.admin.fake_manager import FakeManager


def status_of(url: str, token: str, path: str) -> int:
    connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=10)
    with contextlib.closing(connection):
        connection.request("GET", path, headers={"Host": "orders-0:8001", "Authorization": f"Bearer {token}"})
        return connection.getresponse().status


Ask = Callable[..., Awaitable[tuple[int, Any]]]


def served(manager: FakeManager, talk: Callable[[Ask], Awaitable[None]]) -> None:
    """
    Serve *manager* while *talk* runs. *talk* gets a function that sends a request, and returns (status, decoded
    answer).
    """

    async def main() -> None:
        async with AdminServer(manager, "127.0.0.1:0") as server, aiohttp.ClientSession(server.url) as session:

            async def ask(method: str, path: str, **options: Any) -> tuple[int, Any]:
                async with session.request(method, path, **options) as response:
                    assert response.content_type == "application/json"
                    return response.status, await response.json()

            await talk(ask)

    asyncio.run(main())
