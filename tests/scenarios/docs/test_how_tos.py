"""The code of the how-to pages does what they say, against real servers on loopback."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from psycopg_pool import AsyncConnectionPool

from examples import exchange
from pydrm import Resource, ResourceManager, Websocket
from tests.handlers.http_server import Answer, says, site
from tests.scenarios.docs.grants import grants_in_memory
from tests.scenarios.docs.oauth import copy_page
from tests.scenarios.docs.pages import blocks
from tests.support.servers import postgres
from tests.support.waiting import PATIENCE_S, until

REVOKED = ("third_party", "please link your account again")


@pytest.fixture(autouse=True)
def _settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CLUSTER": "docs", "NODE": "a", "LEASE_TTL": "60", "STALL_TIMEOUT": "60"}.items():
        monkeypatch.setenv(f"PYDRM_{name}", value)


def code_of(page: str, language: str = "python") -> str:
    return "\n".join(block.code for block in blocks(language) if block.page == f"docs/{page}.md")


@pytest.mark.slow
@pytest.mark.parametrize("callback", ["store", "store_by_id"])
def test_each_message_is_stored_once_when_the_feed_and_the_database_disconnect(tmp_path: Path, callback: str) -> None:
    """The feed sends positions as strings, and heartbeats with nulls. Only the ids are unique for "store_by_id"."""
    is_by_id = callback == "store_by_id"
    positions = [8, 8, 99, 9, 1, 2] if is_by_id else [8, 9, 10, 11, 12, 13]
    items = [{"id": id, "seq": str(seq)} for id, seq in enumerate(positions)]
    transports = []

    async def feed(request: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        available = items if transports else items[:3]
        transports.append(request.transport)
        for item in [{"id": None, "seq": None}, *available]:
            await socket.send_json(item)
        await socket.receive()
        return socket

    async def scenario(url: str) -> None:
        pool = AsyncConnectionPool(url, kwargs={"autocommit": True}, min_size=2, open=False)
        async with pool, pool.connection() as connection, site() as server:

            async def stored_up_to(last: object) -> list[Any]:
                query = f"select data from {'messages' if is_by_id else 'events'} order by data['id']"
                async with asyncio.timeout(PATIENCE_S):
                    while last not in (rows := [data async for (data,) in await connection.execute(query)]):
                        await asyncio.sleep(0.05)
                return rows

            server.answer = feed
            await connection.execute(code_of("exactly-once", "sql"))
            page: dict[str, Any] = {"DATABASE_URL": url}
            exec(code_of("exactly-once").replace("wss://stream.example.com/", server.url.replace("http", "ws")), page)
            async with page["database"], page["drm"] as drm:
                await drm.add(Resource.from_dict(page["resource"].to_dict() | {"on_message": callback}))
                await stored_up_to(items[2])

                others = "pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()"
                await connection.execute(f"select pg_terminate_backend(pid) from {others}")
                transports[0].abort()

                assert await stored_up_to(items[-1]) == items

    with postgres(tmp_path) as server:
        asyncio.run(scenario(f"postgresql://postgres@127.0.0.1:{server.port}/postgres"))


class OAuthServer:
    """Accepts only the current access token, and records the paths at which it was used."""

    def __init__(self) -> None:
        self.token: str | None = "access-1"
        self.paths: set[str] = set()

    async def answer(self, request: web.Request) -> web.StreamResponse:
        if request.path == "/token":
            if self.token is None:
                return web.json_response({"error": "invalid_grant"}, status=400)
            return web.json_response({"access_token": self.token, "expires_in": 3600, "refresh_token": "refresh-2"})
        token = self.token
        if request.headers.get("Authorization") != f"Bearer {token}":
            return web.Response(status=401)
        self.paths.add(request.path)
        if request.path not in ("/socket", "/stream"):
            return web.Response(text="ok")
        is_socket = request.path == "/socket"
        response = web.WebSocketResponse() if is_socket else web.StreamResponse()
        if not is_socket:
            response.content_type = "text/event-stream"
        await response.prepare(request)
        await until(lambda: self.token != token or request.transport is None)
        return response


def test_every_kind_gets_a_new_access_token_and_stops_when_the_grant_is_revoked() -> None:
    sql = grants_in_memory(ann="refresh-1")

    async def scenario() -> None:
        oauth = OAuthServer()
        async with site() as server:
            server.answer = oauth.answer
            page = copy_page(server.url.split("/")[2], ResourceManager.load(), sql)
            page["resources"][2] = Resource.from_dict(page["resources"][2].to_dict() | {"interval": 0.1})

            async with page["drm"] as drm:
                await drm.add(*page["resources"])
                for token in ("access-1", "access-2"):
                    oauth.token, oauth.paths = token, set()
                    await drm.publish("ann.orders", {})
                    await until(lambda: oauth.paths == {"/socket", "/stream", "/poll", "/hook"})
                assert await sql("select refresh_token from grants") == [("refresh-2",)]

                oauth.token = None
                await drm.publish("ann.orders", {})
                await until(lambda: [row["state"] for row in drm.resources()] == ["paused", *["failed"] * 3])
                assert {(row["origin"], row["cause"]) for row in drm.resources()[1:]} == {REVOKED}

    asyncio.run(scenario())


def oauth_error(code: str) -> Answer:
    return says(f'{{"error": "{code}"}}'.encode(), 400, Content_Type="application/json")


async def disconnect(request: web.Request) -> web.StreamResponse:
    request.transport.abort()
    return web.Response()


async def close_with_4004(request: web.Request) -> web.StreamResponse:
    await (socket := web.WebSocketResponse()).prepare(request)
    await socket.close(code=4004)
    return socket


@pytest.mark.parametrize(
    ("hook", "answer", "expected"),
    [
        ("authorize", oauth_error("invalid_grant"), REVOKED),
        ("authorize", oauth_error("invalid_client"), ("app", "an internal error occurred")),
        ("authorize", says(b"<html>", 503), ("third_party", "the login service responded with HTTP 503")),
        ("authorize", disconnect, ("unknown", "an error occurred")),
        ("gateway", close_with_4004, ("third_party", "the server rejected your token")),
        ("account", says(b"", 401), ("third_party", "the exchange responded with HTTP 401")),
        ("account", disconnect, ("unknown", "an error occurred")),
    ],
)
def test_sample_hooks_say_whose_fault_a_failure_is(hook: str, answer: Answer, expected: tuple[str, str]) -> None:
    async def scenario() -> None:
        async with site() as server:
            server.answer, address = answer, server.url.split("/")[2]
            page = copy_page(address, ResourceManager.load(), grants_in_memory(ann="refresh-1"))
            exchange.set_up(page["drm"], address)

            async with page["drm"] as drm:
                await drm.add(Websocket("ann", url=f"ws://{address}", on_connect=hook, values={"account": "ann"}))
                await until(lambda: (drm.resource("ann")["origin"], drm.resource("ann")["cause"]) == expected)

    asyncio.run(scenario())
